# Sidekiq with two queues: run with a port, and optionally with NAMESPACE in the environment. Exits
# with 0 once every job has run exactly once.

require "sidekiq"

Redis.silence_deprecations = true
ENV["PORT"] ||= ARGV.fetch(0)
options = {url: "redis://127.0.0.1:#{ENV["PORT"]}", namespace: ENV["NAMESPACE"]}.compact
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server { |config| config.redis = options }

class Record
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("done", number) }
  end
end

if $PROGRAM_NAME == __FILE__
  log = IO.popen(["sidekiq", "-r", File.expand_path(__FILE__), "-q", "high", "-q", "low", "-c", "3"])
  begin
    numbers = (0...60).to_a
    numbers.each { |number| Record.set(queue: number.even? ? "high" : "low").perform_async(number) }
    done = numbers.map { Sidekiq.redis { |redis| redis.blpop("done", timeout: 60) }.last.to_i }
    abort "wrong jobs: #{done}" unless done.sort == numbers
  ensure
    Process.kill("TERM", log.pid)
    output = log.read
    warn output
  end
  abort "Sidekiq has reported errors" if output.match?(/ ERROR|CROSSSLOT/)
end
