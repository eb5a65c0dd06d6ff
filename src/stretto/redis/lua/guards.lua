-- From version 6 of the store on, this follows `identities.lua`. It keeps scripts from crashing Lua.
--
-- Lua's matcher recurses in C for each quantifier of a pattern, without a limit, and `unpack` lets the size of its range overflow. A
-- function around them would change the names and lines in their errors. So a hook looks at the arguments of each call instead. That takes
-- time, so it begins when the script first fetches one of these functions.

local most_quantifiers = 10000
local getinfo, getlocal, gsub, select, tonumber, type = debug.getinfo, debug.getlocal, string.gsub, select, tonumber, type

-- An argument of the call that `watch` looks at. Lua's own table of hooks follows the last one.
local function argument(place)
  return getlocal(4, place + 1) and select(2, getlocal(4, place)) or nil
end

local function check_pattern(called, pattern)
  if called == string.find and argument(4) then return end -- a plain search
  if select(2, gsub(pattern, "[?*+-]", "", most_quantifiers + 1)) > most_quantifiers then error("pattern too complex", 4) end
end

local function check_range(first)
  local list = argument(1)
  if type(list) ~= "table" then return end
  local last = tonumber((argument(3))) or #list
  if not (math.abs(first) + math.abs(last) < 2147483647) then error("too many results to unpack", 4) end
end

local checks = {
  [string.find] = check_pattern, [string.gmatch] = check_pattern, [string.gsub] = check_pattern, [string.match] = check_pattern,
  [string.gfind] = check_pattern, [unpack] = check_range,
}

-- Most calls pass by their second argument alone: a short pattern, or a range that begins at 1 or later.
local function watch(event)
  if event == "count" then return hook() end
  local _, second = getlocal(2, 2)
  local kind = type(second)
  local first = kind == "number" and second or kind == "string" and tonumber(second)
  local is_long = kind == "string" and #second > most_quantifiers
  if is_long or (first and not (first >= 1 and first < 2147483648)) then
    local called = getinfo(2, "f").func
    local check = checks[called]
    if check == check_pattern and is_long then check_pattern(called, second) end
    if check == check_range and first then check_range(first) end
  end
end

-- Lua omits a count that is due within a hook. With a prime step, a loop does not meet that every time.
local prime_step = 10007
local is_unwatched = false -- whether a script runs without `watch`

local confined_unwatched = confined
confined = function(box, run)
  is_unwatched = true
  local status, result = confined_unwatched(box, run)
  is_unwatched = false
  return status, result
end

-- What shows the same as a library, and begins to watch when a function is fetched that has a check.
local function watched(library)
  local harmless = {}
  for name, value in next, library do harmless[name] = not checks[value] and value or nil end
  return setmetatable(harmless, {
    __index = function(_, name)
      local found = rawget(library, name)
      if found and is_unwatched then
        is_unwatched = false
        debug.sethook(watch, "c", prime_step)
      elseif not found and library == base then
        error("Script attempted to access nonexistent global variable '" .. text(name) .. "'", 2)
      end
      return found
    end,
  })
end

-- Lua would call a handler where the error arises. If that is in a hook, no hook would watch or stop the handler.
local function handled(handler, ok, ...)
  if ok then return true, ... end
  local problem = ...
  for _ = 1, 200 do -- as in Lua, a handler gets its own errors too
    ok, problem = past(pcall(handler, problem))
    if ok then return false, problem end
  end
  return false, "error in error handling"
end
base.xpcall = function(run, handler) return handled(handler, past(pcall(run))) end

-- The keys of a set or a map are part of an answer too. Their metatables would run while the host reads them, beyond all limits.
bare = function(value, seen)
  if type(value) == "table" and not seen[value] then
    seen[value] = true
    debug.setmetatable(value, nil)
    for key, item in next, value do
      if type(key) == "table" then bare(key, seen) end
      bare(item, seen)
    end
  end
  return value
end

of_globals.__index, of_libraries.string.__index = watched(base), watched(libraries.string)
debug.getmetatable("").__index = watched(string)

return run_script, run_library
