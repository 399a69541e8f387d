-- The requests of wrk: wrk -s requests.lua URL -- TOKEN BUCKET KEYS SHARE_OF_PUTS
-- Keys are uniformly random.
-- Requests are put together from prepared parts, so that this script costs far less than a gateway.
local keys, puts, get_start, put_start, get_end, put_end, random_bytes
local count = 0

function init(words)
    local path = "/v1/kv/" .. words[2] .. "/user"
    local head = " HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " .. words[1] .. "\r\n"
    keys, puts = tonumber(words[3]), tonumber(words[4])
    get_start, put_start, get_end = "GET " .. path, "PUT " .. path, head .. "\r\n"
    put_end = head .. "Content-Length: 1024\r\n\r\n"
    -- Random values, as those of `dyn bench`, because the store compresses others.
    random_bytes = io.open("/dev/urandom", "rb"):read(2 ^ 22)
end

function request()
    count = count + 1
    if count % 500 == 0 then
        -- http_load.py measures between two of these lines.
        print(count)
        io.flush()
    end
    local key = string.format("%012d", math.random(0, keys - 1))
    if math.random() >= puts then
        return get_start .. key .. get_end
    end
    local at = math.random(#random_bytes - 1024)
    return put_start .. key .. put_end .. random_bytes:sub(at, at + 1023)
end
