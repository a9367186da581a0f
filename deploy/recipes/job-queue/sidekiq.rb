# config/initializers/sidekiq.rb
redis = {url: ENV.fetch("REDIS_URL"), connect_timeout: 0.5, reconnect_attempts: 10}

Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }
