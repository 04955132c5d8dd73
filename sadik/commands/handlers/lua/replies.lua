-- Replies of commands as values of Lua, and values of Lua as the reply to a script, as Redis converts them.

local byte, find, format, gsub, match = string.byte, string.find, string.format, string.gsub, string.match
local rep, sub = string.rep, string.sub
local abs, ceil, concat, floor, huge = math.abs, math.ceil, table.concat, math.floor, math.huge
local error, pairs, rawget, tonumber, type = error, pairs, rawget, tonumber, type

local DEPTH_MAX = 7995 -- of tables in a reply, as with Redis

local NULL = { [2] = "$-1\r\n", [3] = "_\r\n" }

local NO_MEMORY = "not enough memory" -- the error of Lua itself

local room -- bytes that are left for the strings of the reply, which may all be the same one

local function bulk(text)
  room = room - #text
  if room < 0 then
    error(NO_MEMORY, 0)
  end
  return "$" .. #text .. "\r\n" .. text .. "\r\n"
end

local function line(text)
  return (gsub(text, "[\r\n]", " "))
end

-- A line of text that a zero byte ends.
local function ended_line(text)
  return line(match(text, "^%Z*"))
end

-- Towards zero, as C does; what 64 bits cannot hold becomes the least number, as on most processors.
local function integer(number)
  if number ~= number or number >= 2 ^ 63 or number < -2 ^ 63 then
    return ":-9223372036854775808\r\n"
  end
  -- Zero has no sign.
  return format(":%.0f\r\n", (number < 0 and ceil(number) or floor(number)) + 0)
end

-- The shortest digits that give a number, and the power of ten of the last one.
local function digits_of(number)
  for places = number < 2.3e-308 and 0 or 14, 16 do
    local text = format("%." .. places .. "e", number)
    if tonumber(text) == number then
      local first, rest, power = match(text, "^(%d)%.?(%d*)e(.+)$")
      rest = gsub(rest, "0+$", "")
      return first .. rest, tonumber(power) - #rest
    end
  end
end

-- The shortest text that gives a number, as Redis 7.2 has it: without a power of ten, unless that is much shorter.
local function number_text(number)
  if number % 1 == 0 and number < 2 ^ 31 and number > -2 ^ 31 then
    return format("%d", number)
  elseif abs(number) <= 2 ^ 62 and floor(number) == number then
    return format("%.0f", number + 0)
  elseif number ~= number or abs(number) == huge then
    return format("%.17g", number)
  end
  local sign = number < 0 and "-" or ""
  local digits, last = digits_of(abs(number))
  local power = last + #digits - 1
  if last >= 0 and last < 8 then
    return sign .. digits .. rep("0", last)
  elseif last < 0 and (last > -7 or abs(power) < 4) then
    if power < 0 then
      return sign .. "0." .. rep("0", -power - 1) .. digits
    end
    return sign .. sub(digits, 1, power + 1) .. "." .. sub(digits, power + 2)
  end
  local rest = #digits > 1 and "." .. sub(digits, 2) or ""
  return sign .. sub(digits, 1, 1) .. rest .. "e" .. (power < 0 and "-" or "+") .. abs(power)
end

local encode_table

-- Adds the reply for a value to `out`. A script that asked for RESP3 gives true and false as such, if the client
-- takes them.
local function add(out, value, client, script, depth)
  local kind = type(value)
  if kind == "string" then
    out[#out + 1] = bulk(value)
  elseif kind == "number" then
    out[#out + 1] = integer(value)
  elseif kind == "boolean" and script == 3 then
    out[#out + 1] = client == 3 and (value and "#t\r\n" or "#f\r\n") or value and ":1\r\n" or ":0\r\n"
  elseif kind == "boolean" then
    out[#out + 1] = value and ":1\r\n" or NULL[client]
  elseif kind ~= "table" then
    out[#out + 1] = NULL[client]
  elseif depth == DEPTH_MAX then
    out[#out + 1] = "-ERR reached lua stack limit\r\n"
  else
    encode_table(out, value, client, script, depth + 1)
  end
end

-- The reply for a table that stands for one value, by the name of its field; nil for another table.
local function single(value, client)
  local inner = rawget(value, "err")
  if type(inner) == "string" then
    return "-" .. ended_line(inner) .. "\r\n"
  end
  inner = rawget(value, "ok")
  if type(inner) == "string" then
    return "+" .. ended_line(inner) .. "\r\n"
  end
  inner = rawget(value, "double")
  if type(inner) == "number" then
    local text = inner ~= inner and "nan" or number_text(inner)
    return client == 3 and "," .. text .. "\r\n" or bulk(text)
  end
  inner = rawget(value, "big_number")
  if type(inner) == "string" then
    return client == 3 and "(" .. line(inner) .. "\r\n" or bulk(line(inner))
  end
  inner = rawget(value, "verbatim_string")
  if type(inner) == "table" then
    local text, kind = rawget(inner, "string"), rawget(inner, "format")
    if type(text) == "string" and type(kind) == "string" then
      return client == 3 and "=" .. #text + 4 .. "\r\n" .. format("%-3.3s", kind) .. ":" .. text .. "\r\n" or bulk(text)
    end
  end
end

function encode_table(out, value, client, script, depth)
  local text = single(value, client)
  if text then
    out[#out + 1] = text
    return
  end
  local head, count = #out + 1, 0
  out[head] = ""
  local inner = rawget(value, "map")
  if type(inner) == "table" then
    for key, item in pairs(inner) do
      count = count + 1
      add(out, key, client, script, depth)
      add(out, item, client, script, depth)
    end
    out[head] = (client == 3 and "%" .. count or "*" .. 2 * count) .. "\r\n"
    return
  end
  inner = rawget(value, "set")
  if type(inner) == "table" then
    for key in pairs(inner) do
      count = count + 1
      add(out, key, client, script, depth)
    end
    out[head] = (client == 3 and "~" or "*") .. count .. "\r\n"
    return
  end
  local item = rawget(value, 1)
  while item ~= nil do
    count = count + 1
    add(out, item, client, script, depth)
    item = rawget(value, count + 1)
  end
  out[head] = "*" .. count .. "\r\n"
end

local function encode(value, client, script, bytes_max)
  local out = {}
  room = bytes_max or huge
  add(out, value, client, script, 0)
  return concat(out)
end

-- The value that begins at a place of a reply, and the place behind it.
local function decode(reply, at)
  local kind = byte(reply, at)
  local stop = find(reply, "\r\n", at, true)
  local text = sub(reply, at + 1, stop - 1)
  local behind = stop + 2
  if kind == 36 then -- $
    if text == "-1" then
      return false, behind
    end
    local last = stop + 1 + tonumber(text)
    return sub(reply, behind, last), last + 3
  elseif kind == 58 then -- :
    return tonumber(text), behind
  elseif kind == 43 then -- +
    return { ok = text }, behind
  elseif kind == 45 then -- -
    return { err = text }, behind
  elseif kind == 95 then -- _
    return nil, behind
  elseif kind == 35 then -- #
    return text == "t", behind
  elseif kind == 44 then -- ,
    return { double = text == "inf" and huge or text == "-inf" and -huge or tonumber(text) }, behind
  elseif kind == 40 then -- (
    return { big_number = text }, behind
  elseif kind == 61 then -- =
    local last = stop + 1 + tonumber(text)
    local found = { format = sub(reply, behind, behind + 2), string = sub(reply, behind + 4, last) }
    return { verbatim_string = found }, last + 3
  end
  local count = tonumber(text)
  if count < 0 then
    return false, behind
  end
  local found, item, value = {}, nil, nil
  for number = 1, count do
    item, behind = decode(reply, behind)
    if kind == 37 then -- %
      value, behind = decode(reply, behind)
      found[item] = value
    elseif kind == 126 then -- ~
      found[item] = true
    else
      found[number] = item
    end
  end
  if kind == 37 then
    return { map = found }, behind
  elseif kind == 126 then
    return { set = found }, behind
  end
  return found, behind
end

return { encode = encode, decode = decode, number_text = number_text, no_memory = NO_MEMORY }
