# The job for Sidekiq's workers. Run as a program, this file is the producer.
require "sidekiq"
require_relative "../../../../deploy/recipes/job-queue/sidekiq"

def append(variable, number)
  File.write(ENV.fetch(variable), "#{number}\n", mode: "a")
end

class RecordNumber
  include Sidekiq::Worker

  def perform(number)
    append("DONE", number)
  end
end

if $PROGRAM_NAME == __FILE__
  1.step do |number|
    sleep 0.05
    RecordNumber.perform_async(number)
    append("QUEUED", number)
  rescue Redis::BaseError => error
    warn "producer: #{error.inspect}"
  end
end
