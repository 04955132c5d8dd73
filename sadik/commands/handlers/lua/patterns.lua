-- The functions of "string" that match patterns. The original ones may try for hours, and no hook stops them:
-- where a pattern could take long, it is matched here, by functions of Lua. Both find the same.

local byte, sub = string.byte, string.sub
local native = { find = string.find, gmatch = string.gmatch, gsub = string.gsub, match = string.match }
local concat, find = table.concat, string.find
local error, tonumber, type, unpack = error, tonumber, type, unpack

local steps_max = 1e6 -- of an original function: some milliseconds
local CAPTURES_MAX = 32
local OPEN, POSITION = -1, -2 -- instead of the length of a capture

-- The place behind the class of characters that begins at a place of a pattern.
local function class_end(pattern, at)
  local mark = sub(pattern, at, at)
  if mark == "%" then
    if at == #pattern then
      error("malformed pattern (ends with '%')")
    end
    return at + 2
  elseif mark ~= "[" then
    return at + 1
  end
  at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
  repeat -- What comes first is a member, even a bracket.
    if at > #pattern then
      error("malformed pattern (missing ']')")
    end
    at = at + (sub(pattern, at, at) == "%" and 2 or 1)
  until sub(pattern, at, at) == "]"
  return at + 1
end

-- Tells whether a class has the character at a place of the text.
local function member_test(text, class)
  local known, pattern = {}, class == "$" and "^%$" or "^" .. class
  return function(at)
    local mark = byte(text, at)
    if mark and known[mark] == nil then
      known[mark] = find(sub(text, at, at), pattern) ~= nil
    end
    return mark and known[mark]
  end
end

-- A function that matches a pattern at a place of a text, and gives the place behind the match; and one that
-- gives the captures of the last match. Each part of the pattern is a function that calls the next one.
local function matcher(text, pattern, at)
  local starts, lengths, level = {}, {}, 0
  local build

  local function capture(number, first, last)
    if number > level then
      if number > 1 then
        error("invalid capture index")
      end
      return sub(text, first, last)
    elseif lengths[number] == OPEN then
      error("unfinished capture")
    elseif lengths[number] == POSITION then
      return starts[number]
    end
    return sub(text, starts[number], starts[number] + lengths[number] - 1)
  end

  local function opening(place, length)
    local rest = build(place)
    return function(from)
      if level == CAPTURES_MAX then
        error("too many captures")
      end
      level = level + 1
      starts[level], lengths[level] = from, length
      local found = rest(from)
      if not found then
        level = level - 1
      end
      return found
    end
  end

  local function closing(place)
    local rest = build(place)
    return function(from)
      local number = level
      while number > 0 and lengths[number] ~= OPEN do
        number = number - 1
      end
      if number == 0 then
        error("invalid pattern capture")
      end
      lengths[number] = from - starts[number]
      local found = rest(from)
      if not found then
        lengths[number] = OPEN
      end
      return found
    end
  end

  local function balanced(place)
    if place + 1 > #pattern then
      error("unbalanced pattern")
    end
    local first, last, rest = byte(pattern, place), byte(pattern, place + 1), build(place + 2)
    return function(from)
      if byte(text, from) ~= first then
        return nil
      end
      local depth = 1
      for number = from + 1, #text do
        local mark = byte(text, number)
        if mark == last then
          depth = depth - 1
          if depth == 0 then
            return rest(number + 1)
          end
        elseif mark == first then
          depth = depth + 1
        end
      end
    end
  end

  local function frontier(place)
    if sub(pattern, place, place) ~= "[" then
      error("missing '[' after '%f' in pattern")
    end
    local stop = class_end(pattern, place)
    local set, rest = sub(pattern, place, stop - 1), build(stop)
    return function(from)
      local before = from > 1 and sub(text, from - 1, from - 1) or "\0"
      local here = from <= #text and sub(text, from, from) or "\0"
      return not find(before, set) and find(here, set) and rest(from) or nil
    end
  end

  local function repeated_text(number, place)
    local rest = build(place)
    return function(from)
      if number < 1 or number > level or lengths[number] == OPEN then
        error("invalid capture index")
      end
      local known = lengths[number] ~= POSITION and capture(number)
      return known and sub(text, from, from + #known - 1) == known and rest(from + #known) or nil
    end
  end

  local function single(place)
    local stop = class_end(pattern, place)
    local is_member, sign = member_test(text, sub(pattern, place, stop - 1)), sub(pattern, stop, stop)
    if sign == "" or not find(sign, "[*+?-]") then
      local rest = build(stop)
      return function(from)
        return is_member(from) and rest(from + 1) or nil
      end
    end
    local rest = build(stop + 1)
    if sign == "?" then
      return function(from)
        return is_member(from) and rest(from + 1) or rest(from)
      end
    elseif sign == "-" then
      return function(from)
        local found = rest(from)
        while not found and is_member(from) do
          from = from + 1
          found = rest(from)
        end
        return found
      end
    end
    return function(from)
      local last, least = from, sign == "+" and from + 1 or from
      while is_member(last) do
        last = last + 1
      end
      for place = last, least, -1 do
        local found = rest(place)
        if found then
          return found
        end
      end
    end
  end

  function build(place)
    local mark, next = sub(pattern, place, place), sub(pattern, place + 1, place + 1)
    if mark == "" then
      return function(from)
        return from
      end
    elseif mark == "(" then
      return next == ")" and opening(place + 2, POSITION) or next ~= ")" and opening(place + 1, OPEN)
    elseif mark == ")" then
      return closing(place + 1)
    elseif mark == "%" and next == "b" then
      return balanced(place + 2)
    elseif mark == "%" and next == "f" then
      return frontier(place + 2)
    elseif mark == "%" and find(next, "%d") then
      return repeated_text(tonumber(next), place + 2)
    elseif mark == "$" and place == #pattern then
      return function(from)
        return from == #text + 1 and from or nil
      end
    end
    return single(place)
  end

  local first = build(at)
  local function match(from)
    level = 0
    return first(from)
  end
  local function captures(from, last, whole)
    local found = {}
    for number = 1, level == 0 and whole and 1 or level do
      found[number] = capture(number, from, last)
    end
    return found
  end
  return match, captures
end

-- Could an original function take long? Each repetition that fails may be tried at every place.
local function is_slow(text, pattern)
  if type(text) ~= "string" or type(pattern) ~= "string" then
    return false
  end
  local _, count = native.gsub(pattern, "[*+-]", "")
  local _, pairs_count = native.gsub(pattern, "%%b", "")
  return (count + pairs_count > 0) and (#text + 1) ^ (count + pairs_count + 1) > steps_max
end

-- A zero byte ends a pattern, as in the original functions.
local function prepared(text, pattern)
  pattern = native.match(pattern, "^%Z*")
  local is_anchored = sub(pattern, 1, 1) == "^"
  local match, captures = matcher(text, pattern, is_anchored and 2 or 1)
  return match, captures, is_anchored
end

local function search(text, pattern, first)
  first = first or 1
  first = first < 0 and #text + first + 1 or first
  first = first < 1 and 1 or first > #text + 1 and #text + 1 or first
  local match, captures, is_anchored = prepared(text, pattern)
  for from = first, is_anchored and first or #text + 1 do
    local stop = match(from)
    if stop then
      return from, stop - 1, captures
    end
  end
end

function string.find(text, pattern, first, plain)
  if plain or not is_slow(text, pattern) then
    return native.find(text, pattern, first, plain)
  end
  local from, last, captures = search(text, pattern, first)
  if from then
    return from, last, unpack(captures(from, last, false))
  end
  return nil
end

function string.match(text, pattern, first)
  if not is_slow(text, pattern) then
    return native.match(text, pattern, first)
  end
  local from, last, captures = search(text, pattern, first)
  if from then
    return unpack(captures(from, last, true))
  end
  return nil
end

function string.gmatch(text, pattern)
  if not is_slow(text, pattern) then
    return native.gmatch(text, pattern)
  end
  local match, captures = matcher(text, native.match(pattern, "^%Z*"), 1)
  local from = 1
  return function()
    while from <= #text + 1 do
      local start, stop = from, match(from)
      from = stop and stop > start and stop or start + 1
      if stop then
        return unpack(captures(start, stop - 1, true))
      end
    end
  end
end
string.gfind = string.gmatch

-- The replacement of a match.
local function replacement(value, whole, found)
  local kind, result = type(value), nil
  if kind == "table" then
    result = value[found[1]]
  elseif kind == "function" then
    result = value(unpack(found))
  else
    return (native.gsub(value, "%%(.?)", function(mark)
      if not find(mark, "%d") then
        return mark
      elseif mark == "0" then
        return whole
      elseif not found[tonumber(mark)] then
        error("invalid capture index")
      end
      return found[tonumber(mark)]
    end))
  end
  if not result then
    return whole
  elseif type(result) ~= "string" and type(result) ~= "number" then
    error("invalid replacement value (a " .. type(result) .. ")")
  end
  return result
end

function string.gsub(text, pattern, value, count_max)
  local kind = type(value)
  if not is_slow(text, pattern) or not (kind == "string" or kind == "number" or kind == "table" or kind == "function") then
    return native.gsub(text, pattern, value, count_max)
  end
  local match, captures, is_anchored = prepared(text, pattern)
  local parts, count, from = {}, 0, 1
  while count < (count_max or #text + 1) do
    local stop = match(from)
    if stop then
      count = count + 1
      parts[#parts + 1] = replacement(value, sub(text, from, stop - 1), captures(from, stop - 1, true))
    end
    if stop and stop > from then
      from = stop
    elseif from <= #text then
      parts[#parts + 1] = sub(text, from, from)
      from = from + 1
    else
      break
    end
    if is_anchored then
      break
    end
  end
  return concat(parts) .. sub(text, from), count
end

-- Tests set this limit to 0, so that this file matches most patterns.
return function(steps)
  steps_max = steps
end
