# The cache of Rails and rack-attack work. A value that is too large reaches the error handler.
require "active_support/all"
require "rack/attack"

def same(found, expected)
  raise "found #{found.inspect}, expected #{expected.inspect}" unless found == expected
end

# The settings of docs/redis.md.
settings = { url: ENV["REDIS_URL"], ssl_params: { ca_file: ENV["REDIS_CA"] }, expires_in: 1.day }
# Debian pairs Active Support 7.2 with connection_pool 3, whose pools it cannot create.
settings[:pool] = false if ActiveSupport::VERSION::MAJOR < 8

# Rails treats errors as misses, so the handler ends the program.
cache = ActiveSupport::Cache.lookup_store(
  :redis_cache_store, **settings, error_handler: ->(exception:, **) { abort exception.inspect }
)
same [cache.fetch("a") { [1] }, cache.fetch("a") { [2] }], [[1], [1]]
cache.write_multi({ "b" => 2, "c" => 3 })
same cache.read_multi("b", "c", "absent"), { "b" => 2, "c" => 3 }
same cache.write("b", 0, unless_exist: true), false
# The `rate_limit` of a controller counts with such an increment.
same [cache.increment("n", 5, expires_in: 60), cache.decrement("n")], [5, 4]
cache.delete("a")
cache.delete_matched("b*")
same %w[a b c].map { cache.exist?(_1) }, [false, false, true]
cache.clear
same cache.exist?("c"), false

Rack::Attack.cache.store = cache
Rack::Attack.throttle("all", limit: 2, period: 1.day) { "ada" }
browser = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
same Array.new(3) { browser.get("/").status }, [200, 200, 429]

errors = []
tolerant_cache = ActiveSupport::Cache.lookup_store(
  :redis_cache_store, **settings, error_handler: ->(exception:, **) { errors << exception.message }
)
cache.write("a", "old")
# Rails compresses values, so the bytes are random.
same tolerant_cache.write("a", Random.bytes(2.megabytes)), nil
same errors.map { _1.split.first }, ["LIMIT"]
same tolerant_cache.read("a"), "old"
