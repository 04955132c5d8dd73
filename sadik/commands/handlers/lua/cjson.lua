-- JSON, compatible with the library "cjson" in Redis.

local byte, char, find, format, gsub, lower, match, sub =
  string.byte, string.char, string.find, string.format, string.gsub, string.lower, string.match, string.sub
local concat, floor, huge = table.concat, math.floor, math.huge
local error, pairs, select, tonumber, tostring, type, unpack = error, pairs, select, tonumber, tostring, type, unpack

local INTEGER_MAX = 2 ^ 31 - 1

local null = newproxy(true)
do
  local shown = getmetatable(null)
  function shown.__tostring()
    return "userdata: (nil)"
  end
  shown.__metatable = false
end

local ESCAPES = {
  ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\f"] = "\\f",
  ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\127"] = "\\u007f",
}
for code = 0, 31 do
  ESCAPES[char(code)] = ESCAPES[char(code)] or format("\\u%04x", code)
end
local UNESCAPED = {
  ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t",
}

local NUMBER_FORMATS = {}
for precision = 1, 14 do
  NUMBER_FORMATS[precision] = "%." .. precision .. "g"
end

-- Encoding.

local function quoted(text)
  -- One pass over a text is much faster than a match at each place, and most texts need no escape.
  local _, plain = find(text, '^[^%c"\\/\127]*')
  if plain == #text then
    return '"' .. text .. '"'
  end
  return '"' .. gsub(text, '[%c"\\/\127]', ESCAPES) .. '"'
end

local function number_text(number, settings)
  if number ~= number or number == huge or number == -huge then
    if not settings.encode_invalid_numbers then
      error("Cannot serialise number: must not be NaN or Inf")
    elseif settings.encode_invalid_numbers == "null" then
      return "null"
    elseif number ~= number then
      return "nan"
    end
  end
  local precision = settings.encode_number_precision
  if precision == 14 and number >= 1 and number < 1e14 and number % 1 == 0 then
    return format("%d", number) -- The same digits, in less time.
  end
  return format(NUMBER_FORMATS[precision], number)
end

-- The length of an array, or nil for an object. An array may have a few gaps; one that is mostly gaps is refused, or
-- an object, as the settings say.
local function array_length(value, settings)
  local longest, count = 0, 0
  for key in pairs(value) do
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then
      return nil
    end
    longest = key > longest and key or longest
    count = count + 1
  end
  local ratio = settings.sparse_ratio
  if ratio > 0 and longest > count * ratio and longest > settings.sparse_safe then
    if not settings.sparse_convert then
      error("Cannot serialise table: excessively sparse array")
    end
    return nil
  end
  return longest > 0 and longest or nil
end

local function write(value, out, depth, settings)
  local kind = type(value)
  if kind == "string" then
    out[#out + 1] = quoted(value)
  elseif kind == "number" then
    out[#out + 1] = number_text(value, settings)
  elseif kind == "boolean" then
    out[#out + 1] = value and "true" or "false"
  elseif value == nil or value == null then
    out[#out + 1] = "null"
  elseif kind ~= "table" then
    error("Cannot serialise " .. kind .. ": type not supported")
  elseif depth >= settings.encode_max_depth then
    error("Cannot serialise, excessive nesting (" .. depth + 1 .. ")")
  else
    local length = array_length(value, settings)
    if length then
      out[#out + 1] = "["
      for number = 1, length do
        if number > 1 then
          out[#out + 1] = ","
        end
        write(value[number], out, depth + 1, settings)
      end
      out[#out + 1] = "]"
      return
    end
    local separator = "{"
    for key, item in pairs(value) do
      if type(key) == "string" then
        key = quoted(key)
      elseif type(key) == "number" then
        key = '"' .. number_text(key, settings) .. '"'
      else
        error("Cannot serialise " .. type(key) .. ": table key must be a number or string")
      end
      out[#out + 1] = separator .. key .. ":"
      write(item, out, depth + 1, settings)
      separator = ","
    end
    out[#out + 1] = separator == "{" and "{}" or "}"
  end
end

-- Decoding. A zero byte ends the text.

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xC0 + floor(code / 64), 0x80 + code % 64)
  elseif code < 0x10000 then
    return char(0xE0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end
  return char(
    0xF0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64, 0x80 + floor(code / 64) % 64, 0x80 + code % 64
  )
end

-- The first place from `at` on that has no white space, and its byte.
local function skip(text, at)
  local mark = byte(text, at)
  if mark and mark > 32 then
    return at, mark
  end
  at = find(text, "[^ \t\r\n]", at) or #text + 1
  return at, byte(text, at)
end

-- The text that begins with a quotation mark, and the place behind it; else nil, what is wrong with it, and where.
local function read_string(text, at)
  local found, from = nil, at + 1
  while true do
    local plain, stop = match(text, '^([^"\\%z]*)()', from)
    local mark = byte(text, stop)
    if mark == 34 then
      return found and concat(found) .. plain or plain, stop + 1
    elseif mark ~= 92 then
      return nil, "unexpected end of string", stop
    end
    found = found or {}
    found[#found + 1] = plain
    local escape = sub(text, stop + 1, stop + 1)
    from = stop + 2
    if escape == "u" then
      local code = tonumber(match(text, "^%x%x%x%x", from) or "x", 16)
      from = from + 4
      if code and code >= 0xD800 and code < 0xE000 then
        local low = code < 0xDC00 and tonumber(match(text, "^\\u([dD][c-fC-F]%x%x)", from) or "x", 16)
        code = low and 0x10000 + (code - 0xD800) * 1024 + low - 0xDC00
        from = from + 6
      end
      if not code then
        return nil, "invalid unicode escape code", stop
      end
      found[#found + 1] = utf8(code)
    elseif UNESCAPED[escape] then
      found[#found + 1] = UNESCAPED[escape]
    else
      return nil, "invalid escape code", stop
    end
  end
end

-- The number that begins at a place, as C reads numbers, and the place behind it.
local function read_number(text, at)
  local first = match(text, "^[+-]?()", at)
  local word = lower(match(text, "^%a*", first))
  local stop = find(word, "^infinity") and first + 8 or (find(word, "^inf") or find(word, "^nan")) and first + 3
  if not stop then
    stop = match(text, "^0[xX]%x+%.?%x*()", first) or match(text, "^0[xX]%.%x+()", first)
    if stop then
      stop = match(text, "^[pP][+-]?%d+()", stop) or stop
    else
      stop = match(text, "^%d+%.?%d*()", first) or match(text, "^%.%d+()", first)
      stop = stop and match(text, "^[eE][+-]?%d+()", stop) or stop
    end
  end
  return stop and tonumber(sub(text, at, stop - 1)), stop
end

-- Whether the text at a place is a valid number in C, but not in JSON.
local function is_invalid_number(text, at)
  return find(text, "^%+", at) or find(text, "^%-?0[xX%d]", at) or find(lower(sub(text, at, at + 3)), "^%-?[in][na][fn]")
end

local MARKS = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [","] = "T_COMMA", [":"] = "T_COLON", [""] = "T_END", ["\0"] = "T_END",
}

-- The kind of the token at a place, its value, and the place behind it. A malformed token gives its
-- fault, nil, and the place of the fault.
local function token(text, at, settings)
  local mark = sub(text, at, at)
  if MARKS[mark] then
    return MARKS[mark], nil, at
  elseif mark == '"' then
    local found, behind, place = read_string(text, at)
    if found then
      return "T_STRING", found, behind
    end
    return behind, nil, place
  elseif find(mark, "[%d-]") or (settings.decode_invalid_numbers and is_invalid_number(text, at)) then
    local found, behind
    if settings.decode_invalid_numbers or not is_invalid_number(text, at) then
      found, behind = read_number(text, at)
    end
    if found then
      return "T_NUMBER", found, behind
    end
    return "invalid number", nil, at
  elseif find(text, "^true", at) then
    return "T_BOOLEAN", true, at + 4
  elseif find(text, "^false", at) then
    return "T_BOOLEAN", false, at + 5
  elseif find(text, "^null", at) then
    return "T_NULL", null, at + 4
  end
  return "invalid token", nil, at
end

local function unexpected(text, at, expected, settings)
  local kind, found, place = token(text, at, settings)
  error(format("Expected %s but found %s at character %d", expected, kind, found == nil and place or at))
end

local WORDS = { [102] = "false", [110] = "null", [116] = "true" } -- by their first bytes

local read

local function read_array(text, at, depth, settings)
  local found, mark = {}, nil
  at, mark = skip(text, at + 1)
  if mark == 93 then
    return found, at + 1
  end
  for number = 1, huge do
    found[number], at = read(text, at, mark, depth, settings)
    at, mark = skip(text, at)
    if mark == 93 then
      return found, at + 1
    elseif mark ~= 44 then
      unexpected(text, at, "comma or array end", settings)
    end
    at, mark = skip(text, at + 1)
  end
end

-- The key of an object that begins at a place, and the place behind its colon.
local function read_key(text, at, settings)
  local key, behind
  if byte(text, at) == 34 then
    key, behind = read_string(text, at)
  end
  if not key then
    unexpected(text, at, "object key string", settings)
  end
  local colon, mark = skip(text, behind)
  if mark ~= 58 then
    unexpected(text, colon, "colon", settings)
  end
  return key, colon + 1
end

local function read_object(text, at, depth, settings)
  local found, mark = {}, nil
  at, mark = skip(text, at + 1)
  if mark == 125 then
    return found, at + 1
  end
  while true do
    local key, behind = match(text, '^"([^"\\%z]*)":()', at)
    if not key then
      key, behind = read_key(text, (skip(text, at)), settings)
    end
    at, mark = skip(text, behind)
    found[key], at = read(text, at, mark, depth, settings)
    at, mark = skip(text, at)
    if mark == 125 then
      return found, at + 1
    elseif mark ~= 44 then
      unexpected(text, at, "comma or object end", settings)
    end
    at = at + 1
  end
end

-- The value that begins at a place with the byte `mark`, and the place behind it.
function read(text, at, mark, depth, settings)
  if mark == 123 or mark == 91 then
    if depth >= settings.decode_max_depth then
      error(format("Found too many nested data structures (%d) at character %d", depth + 1, at))
    end
    return (mark == 123 and read_object or read_array)(text, at, depth + 1, settings)
  elseif mark == 34 then
    local found, behind = read_string(text, at)
    if found then
      return found, behind
    end
  elseif mark and mark >= 48 and mark <= 57 then
    -- Plain digits, with nothing behind them that could belong to a number.
    local digits, behind = match(text, mark == 48 and "^(0)()[,%]}]" or "^(%d+)()[,%]}]", at)
    if digits then
      return tonumber(digits), behind
    end
  elseif WORDS[mark] and sub(text, at, at + #WORDS[mark] - 1) == WORDS[mark] then
    return mark == 110 and null or mark == 116, at + #WORDS[mark]
  end
  local _, found, behind = token(text, at, settings)
  if found == nil then
    unexpected(text, at, "value", settings)
  end
  return found, behind
end

-- A new instance of the library, with its own settings.

local function wrong(number, name, text)
  error(format("bad argument #%d to '%s' (%s)", number, name, text))
end

local function check_count(name, count, most)
  if count > most then
    wrong(most + 1, name, "found too many arguments")
  end
end

-- The whole part of a number that stands in the place `number` of the arguments.
local function integer_of(value, name, least, most, number)
  local found = tonumber(value)
  if not found then
    wrong(number or 1, name, "number expected, got " .. type(value))
  end
  found = found < 0 and -floor(-found) or floor(found)
  if found < least or found > most then
    wrong(1, name, format("expected integer between %d and %d", least, most))
  end
  return found
end

-- A setting from true or false, from the words on or off, or from the word `more`.
local function choice_of(value, name, more)
  if type(value) == "boolean" then
    return value
  elseif type(value) ~= "string" and type(value) ~= "number" then
    wrong(1, name, "string expected, got " .. type(value))
  elseif value == "off" or value == "on" then
    return value == "on"
  elseif value ~= more then
    wrong(1, name, "invalid option '" .. value .. "'")
  end
  return value
end

local function new()
  local settings = {
    sparse_convert = false,
    sparse_ratio = 2,
    sparse_safe = 10,
    encode_max_depth = 1000,
    decode_max_depth = 1000,
    encode_number_precision = 14,
    encode_keep_buffer = true,
    encode_invalid_numbers = false,
    decode_invalid_numbers = true,
  }
  local cjson = { null = null, new = new, _NAME = "cjson", _VERSION = "2.1.0" }

  function cjson.encode(...)
    if select("#", ...) ~= 1 then
      wrong(1, "encode", "expected 1 argument")
    end
    local out = {}
    write((...), out, 0, settings)
    return concat(out)
  end

  function cjson.decode(...)
    if select("#", ...) ~= 1 then
      wrong(1, "decode", "expected 1 argument")
    end
    local text = ...
    if type(text) == "number" then
      text = tostring(text)
    elseif type(text) ~= "string" then
      wrong(1, "decode", "string expected, got " .. type(text))
    elseif #text > 1 and find(text, "^.?%z") then
      error("JSON parser does not support UTF-16 or UTF-32")
    end
    local first, mark = skip(text, 1)
    local found, at = read(text, first, mark, 0, settings)
    at = skip(text, at)
    if at <= #text and byte(text, at) > 0 then
      unexpected(text, at, "the end", settings)
    end
    return found
  end

  function cjson.encode_sparse_array(...)
    local name, convert, ratio, safe = "encode_sparse_array", ...
    check_count(name, select("#", ...), 3)
    if convert ~= nil then
      settings.sparse_convert = choice_of(convert, name)
    end
    if ratio ~= nil then
      settings.sparse_ratio = integer_of(ratio, name, 0, INTEGER_MAX, 2)
    end
    if safe ~= nil then
      settings.sparse_safe = integer_of(safe, name, 0, INTEGER_MAX, 3)
    end
    return settings.sparse_convert, settings.sparse_ratio, settings.sparse_safe
  end

  -- Functions that show a setting, and change it where they get an argument.
  local function add_setting(name, check, ...)
    local limits = { ... }
    cjson[name] = function(...)
      local value = ...
      check_count(name, select("#", ...), 1)
      if value ~= nil then
        settings[name] = check(value, name, unpack(limits))
      end
      return settings[name]
    end
  end
  add_setting("encode_max_depth", integer_of, 1, INTEGER_MAX)
  add_setting("decode_max_depth", integer_of, 1, INTEGER_MAX)
  add_setting("encode_number_precision", integer_of, 1, 14)
  add_setting("encode_keep_buffer", choice_of)
  add_setting("encode_invalid_numbers", choice_of, "null")
  add_setting("decode_invalid_numbers", choice_of)

  return cjson
end

return new()
