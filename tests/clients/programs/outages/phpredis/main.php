<?php

// Runs the roles of the outage tests with phpredis, each in its own process, because PHP has no threads.
// All retries and timeouts come from the settings.

require __DIR__ . '/settings.php';

// Warnings must not appear among the results.
ini_set('display_errors', 'stderr');

$name = $argv[1];
$pauseMicroseconds = 100_000;

$report = function (string $role, string $result): void {
    fwrite(STDOUT, "$role $result\n");
};

// For some error replies, phpredis returns false instead of throwing an exception.
$execute = fn (callable $command) => withRedis(function ($redis) use ($command) {
    $reply = $command($redis);
    return $reply === false ? throw new RuntimeException($redis->getLastError() ?? 'The reply is false') : $reply;
});

$roles = [
    'pop' => fn () => $execute(fn ($redis) => $redis->blPop(["{b}$name:queue"], 1))[1] ?? null,
    'message' => fn () => subscribe(['{b}ticks'], fn ($message) => $report('message', $message)),
];
foreach (['a', 'b', 'd'] as $tag) {
    $roles["write-$tag"] = function (int $number) use ($execute, $name, $tag): int {
        $execute(fn ($redis) => $redis->rPush('{' . $tag . '}' . $name, $number));
        return $number;
    };
}

$roleOfProcess = [];
foreach ($roles as $role => $attempt) {
    $process = pcntl_fork();
    if ($process !== 0) {
        $roleOfProcess[$process] = $role;
        continue;
    }
    for ($number = 1;; $number++) {
        try {
            $result = $attempt($number);
            if ($result !== null) {
                $report($role, $result);
            }
        } catch (Exception $error) {
            $report($role, 'error ' . preg_replace('/\s+/', ' ', $error->getMessage()));
        }
        usleep($pauseMicroseconds);
    }
}

while (($process = pcntl_wait($status)) > 0) {
    $report($roleOfProcess[$process], "error PHP has crashed with the wait status $status");
}
