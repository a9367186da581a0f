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

// Returns the id of the role's new process.
$start = function (string $role, int $firstNumber) use ($roles, $report, $pauseMicroseconds): int {
    $process = pcntl_fork();
    if ($process !== 0) {
        return $process;
    }
    for ($number = $firstNumber;; $number++) {
        try {
            $result = $roles[$role]($number);
            if ($result !== null) {
                $report($role, $result);
            }
        } catch (Exception $error) {
            $report($role, 'error ' . preg_replace('/\s+/', ' ', $error->getMessage()));
        }
        usleep($pauseMicroseconds);
    }
};

$roleOfProcess = [];
foreach (array_keys($roles) as $role) {
    $roleOfProcess[$start($role, 1)] = $role;
}

// This is the supervisor that the manual asks for, because phpredis can crash when a cluster's master changes.
for ($crashes = 1; ($process = pcntl_wait($status)) > 0; $crashes++) {
    $role = $roleOfProcess[$process];
    $report($role, "error PHP has crashed with the wait status $status");
    usleep($pauseMicroseconds);
    // The numbers must keep rising, and no process makes a million attempts.
    $roleOfProcess[$start($role, $crashes * 1_000_000)] = $role;
}
