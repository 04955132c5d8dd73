-- Runs the scripts of clients, and limits their functions, time and memory.
--
-- Loaded once for a node. Scripts share nothing but the compiled functions: each run has global variables and
-- libraries of its own. No function of Python is within a script's reach, and no table that others see.

local host, replies, libraries = ...

local byte, dump, find, format, gsub, match, sub =
  string.byte, string.dump, string.find, string.format, string.gsub, string.match, string.sub
local ceil, concat, floor, min = math.ceil, table.concat, math.floor, math.min
local clock, getinfo, sethook, collect = os.clock, debug.getinfo, debug.sethook, collectgarbage
local error, getmetatable, loadstring = error, getmetatable, loadstring
local pairs, pcall, rawget, rawset, select, setfenv = pairs, pcall, rawget, rawset, select, setfenv
local setmetatable, tonumber, tostring, type, unpack = setmetatable, tonumber, tostring, type, unpack
local gcinfo, xpcall = gcinfo, xpcall
local create, resume = coroutine.create, coroutine.resume

local CHECKED_EVERY = 1000 -- instructions of the virtual machine
local CHECKED_EVERY_LARGE, LARGE_KIB = 50, 1024 -- one instruction may pass over all of a script's memory
local WORDS_AT_ONCE = 4000
local ALIVE_EVERY = 0.1 -- seconds
local AS_IS, OK, RESP, ENDED, ITEMS, UNUSUAL = 0, 1, 2, 3, 4, 5 -- the forms of a reply
local DIRECT_MAX = host.direct_max
local RESERVE_KIB = host.reserve_kib
local NO_MEMORY = replies.no_memory
local SOURCE = "@user_script"
local TOO_LONG = host.too_long
local TOO_LARGE = "ERR the script has used more memory than allowed (--resp-script-bytes-max), and was stopped; "
  .. "nothing was done"
-- Python copies each word of a command, though all may be one string. The words may take so many times the script's memory.
local WORDS_FACTOR = 4

local scripts = {} -- SHA-1 -> compiled function
local number_text = replies.number_text
local environment -- global variables of the running script
local host_call, seconds_max = host.call, host.seconds_max
local kib_allowed, kib_kept, checked_every = 0, 0, CHECKED_EVERY
local direct_kib -- while Lua has less memory, a few words always fit
local deadline, alive_at, kib_max = nil, 0, 0
local is_running = false
local halted -- why the script must end, whatever it catches
local resp, random_state = 2, nil

-- Limits.

local function halt(reason)
  halted = halted or reason
  error(halted, 0)
end

local check

local function check_memory()
  if collect("count") > kib_max - kib_allowed + LARGE_KIB then
    checked_every = CHECKED_EVERY_LARGE
    sethook(check, "", checked_every)
  end
  if collect("count") > kib_max then
    collect()
    if collect("count") > kib_max then
      halt(TOO_LARGE)
    end
  end
end

-- The processor's clock costs a system call, and most scripts end before their first check. So that check dates the
-- beginning of the script back by the time that has passed.
local function clock_of_script()
  local now = clock()
  if not deadline then
    local begun = now - host.elapsed()
    deadline, alive_at = begun + seconds_max, begun + ALIVE_EVERY
  end
  return now
end

function check()
  if not is_running then
    return
  end
  local now = clock_of_script()
  if halted or now > deadline then
    halt(TOO_LONG)
  elseif now > alive_at then
    alive_at = now + ALIVE_EVERY
    host.keep_alive()
  end
  check_memory()
end

-- The results of a call that catches errors. A script that was halted gets none, and ends.
local function caught(...)
  if halted then
    error(halted, 0)
  end
  return ...
end

-- The results of pcall: as with Redis, the text of an error reply takes the place of its table.
local function text_caught(ok, failure, ...)
  if not ok and type(failure) == "table" and type(rawget(failure, "err")) == "string" then
    failure = failure.err
  end
  return caught(ok, failure, ...)
end

-- A hook belongs to one coroutine.
local function watched(body)
  local thread = create(body)
  sethook(thread, check, "", checked_every)
  return thread
end

local function result_of(ok, ...)
  if not ok then
    error((...), 0)
  end
  return ...
end

-- Errors of the files beside this one name the line of the script that called, as those of functions in C do. An error
-- that a function of the script has raised stays as it is.
local function passed(count, ok, ...)
  if ok then
    return ...
  end
  local failure = ...
  local text = type(failure) == "string" and match(failure, "^%l+:%d+: (.*)")
  if not text then
    error(failure, 0)
  end
  text = gsub(text, "^(bad argument #(%d+) .* got )nil%)$", function(start, place)
    return tonumber(place) > count and start .. "no value)"
  end)
  error(text, 3)
end

local function placed(library)
  for name, body in pairs(library) do
    if type(body) == "function" then
      library[name] = function(...)
        return passed(select("#", ...), pcall(body, ...))
      end
    end
  end
  return library
end

-- The whole part of a number, or of text that is one; nil for anything else.
local function integer_of(value)
  local number = (type(value) == "number" or type(value) == "string") and tonumber(value)
  return number and (number < 0 and ceil(number) or floor(number))
end

-- Standard libraries. Their own tables are changed, as ("x"):rep() finds them without a global name.

local function load_text(source, name)
  if type(source) == "string" and byte(source) == 27 then
    return nil, "loading precompiled Lua bytecode is not allowed"
  end
  local chunk, failure = loadstring(source, name)
  if chunk then
    setfenv(chunk, environment)
  end
  return chunk, failure
end

-- The original copies a byte at a time, and no hook runs meanwhile.
local repeated = string.rep
local function repeat_text(text, count)
  if type(text) ~= "string" or type(count) ~= "number" then
    local given = tonumber(count)
    if type(text) ~= "string" and type(text) ~= "number" then
      error("bad argument #1 to 'rep' (string expected, got " .. type(text) .. ")")
    elseif not given then
      error("bad argument #2 to 'rep' (number expected, got " .. type(count) .. ")")
    end
    return repeat_text(text .. "", given)
  end
  local size = #text * count
  if size <= 1024 then
    return #text == 0 and "" or repeated(text, count)
  elseif size > kib_max * 1024 then
    halt(TOO_LARGE)
  end
  local half = repeat_text(text, floor(count / 2))
  check()
  return floor(count) % 2 == 0 and half .. half or half .. half .. text
end
string.rep = placed({ repeat_text })[1]
string.dump = nil

-- No hook runs within the original either, unless it calls a function of Lua.
local sort = table.sort
local function is_less(left, right)
  return left < right
end
table.sort = placed({
  function(items, order)
    local count = type(items) == "table" and #items or 0
    if count > 1000 then
      check()
    end
    sort(items, order == nil and count > 500000 and is_less or order)
  end,
})[1]
getmetatable("").__metatable = false

-- drand48, in halves of 24 bits, as a double holds 53.
local function draw()
  random_state = random_state or host.seed()
  local high, low = floor(random_state / 2 ^ 24), random_state % 2 ^ 24
  high = (high * 0xECE66D + low * 0x5DE) % 2 ^ 24
  random_state = (high * 2 ^ 24 + low * 0xECE66D + 0xB) % 2 ^ 48
  return floor(random_state / 2 ^ 17) % (2 ^ 31 - 1) / (2 ^ 31 - 1)
end

function math.random(...)
  local count, first, last = select("#", ...), ...
  local number = draw()
  if count == 0 then
    return number
  elseif count > 2 then
    error("wrong number of arguments", 2)
  end
  for place = 1, count do
    local value = select(place, ...)
    if not integer_of(value) then
      error("bad argument #" .. place .. " to 'random' (number expected, got " .. type(value) .. ")", 2)
    end
  end
  first, last = integer_of(first), integer_of(last)
  local low, high = last and first or 1, last or first
  if low > high then
    error("bad argument #" .. (last and 2 or 1) .. " to 'random' (interval is empty)", 2)
  end
  return floor(number * (high - low + 1)) + low
end

function math.randomseed(seed)
  random_state = floor(seed) % 2 ^ 32 * 2 ^ 16 + 0x330E
end

local coroutines = { running = coroutine.running, status = coroutine.status, yield = coroutine.yield }
coroutines.create = watched

function coroutines.resume(thread, ...)
  return caught(resume(thread, ...))
end

function coroutines.wrap(body)
  local thread = watched(body)
  return function(...)
    return result_of(caught(resume(thread, ...)))
  end
end

local builtins = {
  _VERSION = _VERSION,
  assert = assert,
  error = error,
  getmetatable = getmetatable,
  ipairs = ipairs,
  next = next,
  pairs = pairs,
  rawequal = rawequal,
  rawget = rawget,
  rawset = rawset,
  select = select,
  setmetatable = setmetatable,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
  unpack = unpack,
  loadstring = placed({ load_text })[1],
}

function builtins.pcall(...)
  return text_caught(pcall(...))
end

function builtins.xpcall(body, handler)
  return caught(xpcall(body, function(failure)
    return halted or handler(failure)
  end))
end

function builtins.load(pieces, name)
  local found = {}
  for piece in pieces do
    if piece == "" then
      break
    end
    found[#found + 1] = piece
  end
  return load_text(concat(found), name or "=(load)")
end

function builtins.collectgarbage(option)
  return option == "count" and collect("count") or 0
end

function builtins.gcinfo()
  return floor(collect("count"))
end

-- The library "redis".

local redis = {
  LOG_DEBUG = 0,
  LOG_VERBOSE = 1,
  LOG_NOTICE = 2,
  LOG_WARNING = 3,
  REPL_NONE = 0,
  REPL_AOF = 1,
  REPL_SLAVE = 2,
  REPL_REPLICA = 2,
  REPL_ALL = 3,
  REDIS_VERSION = host.version,
  REDIS_VERSION_NUM = host.version_number,
}

-- The words of a command, or nil and what is wrong with them.
local function words_of(...)
  local words, count, size = { ... }, select("#", ...), 0
  if count == 0 then
    return nil, "ERR Please specify at least one argument for this redis lib call"
  end
  for number = 1, count do
    local kind = type(words[number])
    if kind == "number" then
      words[number] = number_text(words[number])
    elseif kind ~= "string" then
      return nil, "ERR Lua redis lib command arguments must be strings or integers"
    end
    size = size + #words[number]
  end
  if size > WORDS_FACTOR * kib_max * 1024 then
    halt(TOO_LARGE)
  end
  return words
end

-- A reply of Python as a value of Lua, and its form. The usual replies have no form.
local function taken(value, form, ...)
  if not form then
    return value
  elseif form == ITEMS then
    return { ... }
  elseif form == OK then
    return { ok = "OK" }
  elseif form == ENDED then
    halt("ERR the script was interrupted and will be rerun")
  elseif form == AS_IS or (form == RESP and #value > 65536) then
    check_memory()
  end
  if form == RESP then
    return replies.decode(value, 1), form
  end
  return value, form
end

local function caller(raises)
  return function(...)
    local reply, form = nil, UNUSUAL
    if select("#", ...) <= DIRECT_MAX and gcinfo() < direct_kib then
      reply, form = taken(host_call(...))
      if not form then
        return reply
      end
    end
    if form == UNUSUAL then
      local words, failure = words_of(...)
      if words then
        for first = 0, #words - 1, WORDS_AT_ONCE do
          host.add_words(first, unpack(words, first + 1, min(#words, first + WORDS_AT_ONCE)))
        end
        reply = taken(host.call_words())
      else
        reply = { err = failure }
      end
    end
    if raises and type(reply) == "table" and reply.err then
      error(reply, 0)
    end
    return reply
  end
end

redis.call, redis.pcall = caller(true), caller(false)

function redis.error_reply(...)
  local text = ...
  if type(text) ~= "string" or select("#", ...) > 1 then
    return { err = "ERR wrong number or type of arguments" }
  end
  text = byte(text) == 45 and sub(text, 2) or text
  -- An error begins with its code.
  return { err = find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.status_reply(...)
  local text = ...
  local fits = type(text) == "string" and select("#", ...) == 1
  return fits and { ok = text } or { err = "ERR wrong number or type of arguments" }
end

local function refuse(text)
  error({ err = "ERR " .. text }, 0)
end

-- Text and numbers as text, as functions in C take them.
local function text_of(value)
  return (type(value) == "string" or type(value) == "number") and tostring(value)
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    refuse("wrong number of arguments")
  end
  return host.sha1(text_of((...)) or "")
end

function redis.log(level, ...)
  local number, words = integer_of(level), {}
  if select("#", ...) == 0 then
    refuse("redis.log() requires two arguments or more.")
  elseif not number then
    refuse("First argument must be a number (log level).")
  elseif not (number >= 0 and number <= 3) then
    refuse("Invalid debug level.")
  end
  for place = 1, select("#", ...) do
    words[#words + 1] = text_of((select(place, ...))) or nil
  end
  host.log(number, concat(words, " "))
end

function redis.setresp(...)
  local version = integer_of((...))
  if select("#", ...) ~= 1 then
    refuse("redis.setresp() requires one argument.")
  elseif version ~= 2 and version ~= 3 then
    refuse("RESP version must be 2 or 3.")
  end
  resp = version
  host.set_protocol(version)
end

function redis.acl_check_cmd(...)
  local words, failure = words_of(...)
  local allowed = words and host.may(unpack(words))
  if failure then
    error({ err = failure }, 0)
  elseif allowed == nil then
    refuse("Invalid command passed to redis.acl_check_cmd()")
  end
  return allowed
end

function redis.replicate_commands()
  return true
end

-- Each write reaches the other replicas, whatever a script says.
function redis.set_repl(...)
  local flags = integer_of((...)) or 0
  if select("#", ...) ~= 1 then
    refuse("redis.set_repl() requires one argument.")
  elseif flags < 0 or flags > redis.REPL_ALL then
    refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.breakpoint()
  return false
end

function redis.debug() end

for _, name in pairs({ "find", "gmatch", "gsub", "match", "gfind" }) do
  string[name] = placed({ string[name] })[1]
end
placed(libraries.bit)
placed(libraries.struct)
placed(libraries.cmsgpack)

-- A script that changes settings of cjson changes them for itself.
local function new_cjson()
  local found = placed(libraries.cjson.new())
  found.new = new_cjson
  return found
end

libraries.redis = redis
libraries.coroutine = coroutines
libraries.string = string
libraries.table = table
libraries.math = math

-- Global variables.

local function refuse_change()
  error("Attempt to modify a readonly table", 2)
end

local shielded = {}
for name, library in pairs(libraries) do
  shielded[name] = { __index = library, __newindex = refuse_change, __metatable = false }
end

local globals = { __newindex = refuse_change, __metatable = false }

function globals.__index(variables, name)
  local found = name == "_G" and variables or builtins[name]
  if found == nil then
    if not shielded[name] then
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    local shield = shielded[name]
    if name == "cjson" then
      shield = { __index = new_cjson(), __newindex = refuse_change, __metatable = false }
    end
    found = setmetatable({}, shield)
  end
  rawset(variables, name, found)
  return found
end

-- Names the line of the script at which an error came up.
local function explained(failure)
  if halted then
    return halted
  end
  local text = type(failure) == "table" and rawget(failure, "err")
  if type(text) ~= "string" then
    -- An error may name the function here that has called the script.
    text = "ERR " .. gsub(tostring(failure), "^sandbox:%d+: ", "")
  end
  for level = 2, 20 do
    local place = getinfo(level, "Sl")
    if not place then
      break
    elseif place.source == SOURCE then
      return { err = text, line = place.currentline }
    end
  end
  return { err = text }
end

-- Functions for Python. None of them returns a table, because Python would keep it alive.

local function compile(sha, source)
  if byte(source) == 27 then
    return "loading precompiled Lua bytecode is not allowed"
  end
  local chunk, failure = loadstring(source, SOURCE)
  scripts[sha] = chunk and loadstring(host.framed(dump(chunk)), SOURCE)
  return failure
end

local function forget(sha)
  scripts[sha] = nil
end

-- Run a script, and give its reply, or its error.
local function attempt(chunk, client)
  is_running = true
  local ok, found = xpcall(chunk, explained)
  local form, kind = RESP, type(found)
  if ok and (kind == "string" or (kind == "number" and found % 1 == 0 and found < 2 ^ 53 and found > -2 ^ 53)) then
    form = AS_IS
  elseif ok then
    ok, found = pcall(replies.encode, found, client, resp, (kib_max + RESERVE_KIB) * 1024)
  end
  is_running = false
  return ok, found, form
end

-- The first words as keys, and the others as arguments. Many words come as these two tables.
local function split(count, first, ...)
  if count == 1 and type(first) == "string" then
    return { first }, { ... }
  elseif type(first) == "table" then
    return first, ...
  end
  local words = { first, ... }
  return { unpack(words, 1, count) }, { unpack(words, count + 1) }
end

-- Returns the form of the reply, and the reply. ENDED is the error of a script that has failed.
local function run(sha, client, ...)
  local keys, arguments = split(...)
  environment = setmetatable({ KEYS = keys, ARGV = arguments, redis = setmetatable({}, shielded.redis) }, globals)
  local chunk = setfenv(scripts[sha], environment)
  resp, halted, random_state = 2, nil, nil
  deadline, kib_max = nil, collect("count") + kib_allowed
  -- The hook may stop the script between its end and the end of `attempt`. It does not come again at once.
  local called, ok, found, form = pcall(attempt, chunk, client)
  is_running, environment = false, nil
  if checked_every ~= CHECKED_EVERY then
    checked_every = CHECKED_EVERY
    sethook(check, "", checked_every)
  end
  if called and ok then
    return form, found
  elseif halted or found == NO_MEMORY then
    found = { err = halted or TOO_LARGE }
  elseif type(found) ~= "table" then
    found = { err = "ERR " .. tostring(called and found or ok) }
  end
  local place = found.line and ":" .. found.line or ""
  local text = format("%s script: %s, on %s%s.", found.err, sha, SOURCE, place)
  return ENDED, replies.encode({ err = text }, client, 2)
end

sethook(check, "", CHECKED_EVERY)

local everything = _G
for name in pairs(everything) do
  everything[name] = nil
end

local function is_late()
  local now = clock_of_script()
  return now > deadline
end

local function limit(kib)
  kib_allowed, direct_kib = kib, WORDS_FACTOR * kib / DIRECT_MAX
  if collect("count") > 2 * kib_kept + RESERVE_KIB then
    collect()
    kib_kept = collect("count")
  end
end

return compile, forget, run, is_late, limit
