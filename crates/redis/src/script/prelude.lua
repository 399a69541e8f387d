-- Makes the globals of scripts, and returns the function that runs one.
-- All that two scripts share is frozen, so none can leave anything for another.
local encode, decode, null, beyond_limit, unsupported = ...

-- The length of a text times that of a pattern. So many steps can pass without an interrupt.
local SEARCH_STEPS_MAX = 2 ^ 25

-- The bytes of the strings that one call may convert to numbers.
local CONVERTED_BYTES_MAX = 2 ^ 23

local freeze = table.freeze

-- Redis may have that name, so a script must not catch the error and go on without it.
local refuses_others = freeze({
    __index = function(_, name)
        unsupported(string.format("the script uses '%.64s', which dynkv lacks", tostring(name)))
    end,
})

local function closed(library)
    return freeze(setmetatable(library, refuses_others))
end

-- For a function that converts any number of arguments.
local function bounded(call)
    return function(...)
        local bytes = 0
        for _, argument in pairs({ ... }) do
            bytes += if type(argument) == "string" then #argument else 0
        end
        if bytes > CONVERTED_BYTES_MAX then
            beyond_limit("the script gives a function more than 8 MiB of strings: give it less")
        end
        return call(...)
    end
end

-- Removes all that Lua 5.1 lacks. Some of it could not be interrupted.
local function only(library, names)
    local kept = {}
    for name in string.gmatch(names, "%S+") do
        kept[name] = library[name]
    end
    return kept
end

-- Errors from the gateway are refusals. They and a lack of memory end the script in any case.
local function unless_fatal(is_done, first, ...)
    local is_refusal = type(first) == "userdata" and first ~= null
    if not is_done and (is_refusal or first == "not enough memory") then
        error(first, 0)
    end
    return is_done, first, ...
end

local function with_plain_error(is_done, first, ...)
    if not is_done and type(first) == "table" and type(rawget(first, "err")) == "string" then
        return false, first.err
    end
    return is_done, first, ...
end

local function raising(convert)
    return function(argument)
        local value, problem = convert(argument)
        if problem then
            error(problem, 2)
        end
        return value
    end
end

local globals = only(_G, [[_VERSION assert error getmetatable ipairs next pairs rawequal rawget
    rawset select setmetatable tonumber tostring type unpack]])

globals.math = only(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp
    huge ldexp log log10 modf pi pow rad random randomseed sin sinh sqrt tan tanh]])
globals.math.max = bounded(math.max)
globals.math.min = bounded(math.min)
closed(globals.math)

globals.string = only(string, "byte len lower rep reverse sub upper")
globals.string.char = bounded(string.char)
globals.string.format = bounded(string.format)
for name, search in pairs(only(string, "find gmatch gsub match")) do
    globals.string[name] = function(text, pattern, ...)
        if string.len(text) * string.len(pattern) > SEARCH_STEPS_MAX then
            beyond_limit("the script's pattern is too long for so long a text: shorten one")
        end
        return search(text, pattern, ...)
    end
end
-- Not closed, because scripts ask any reply for its field `err`.
getmetatable("").__index = freeze(table.clone(globals.string))
freeze(getmetatable(""))
closed(globals.string)

globals.table = only(table, "concat getn insert maxn remove")
function globals.table.sort(items, is_less)
    -- Only a function of Lua can be interrupted.
    table.sort(items, function(one, other)
        if is_less then
            return is_less(one, other)
        end
        return one < other
    end)
end
closed(globals.table)

function globals.pcall(...)
    return with_plain_error(unless_fatal(pcall(...)))
end

globals.cjson = closed({
    encode = raising(encode),
    decode = raising(function(text)
        assert(type(text) == "string" or type(text) == "number", "cjson.decode needs a string")
        return decode(text)
    end),
    null = null,
})

-- Each call of this metamethod checks the time: see checks.rs.
globals.__dynkv_check = freeze(setmetatable({}, freeze({
    __pow = function(_, operand)
        return operand
    end,
})))

closed(globals)
local inherits = freeze({ __index = globals })

-- Like Redis, it puts ERR before a text of one word.
local function error_reply(text)
    text = string.gsub(text, "^-", "")
    return { err = if string.find(text, " ", 1, true) then text else "ERR " .. text }
end

local function status_reply(text)
    return { ok = text }
end

-- Scripts for Redis 3 and 4 call it before TIME.
local function replicate_commands()
    return true
end

-- Returns whether the script has ended without an error, and its reply.
return function(script, command, keys, arguments, seed)
    local redis = {
        pcall = command,
        error_reply = error_reply,
        status_reply = status_reply,
        replicate_commands = replicate_commands,
    }
    function redis.call(...)
        local reply = command(...)
        if type(reply) == "table" and reply.err then
            error(reply)
        end
        return reply
    end
    math.randomseed(seed)
    local own = { KEYS = keys, ARGV = arguments, redis = setmetatable(redis, refuses_others) }
    local is_done, value = unless_fatal(pcall(setfenv(script, freeze(setmetatable(own, inherits)))))
    if is_done then
        return true, value
    elseif type(value) == "table" and type(rawget(value, "err")) == "string" then
        return false, { err = value.err }
    end
    return false, { err = "ERR " .. (if type(value) == "string" then value else "unknown error") }
end
