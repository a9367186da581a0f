// The option `connection` of `new Queue(...)` and `new Worker(...)`.
export const connection = {
  url: process.env.REDIS_URL,
  connectTimeout: 500,
  retryStrategy: (attempt) => Math.min(10 * attempt, 100),
  // Requests wait for the next master instead of failing. BullMQ requires this for workers.
  maxRetriesPerRequest: null,
};
