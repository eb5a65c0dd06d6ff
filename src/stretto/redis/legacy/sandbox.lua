-- What a script sees. Everything is the same on all replicas: no clock, no addresses, no order of tables that depends on their history.
-- It is given functions of the host, and returns the function that runs a script.
local host_call, host_random, host_seed, host_library, budget, step, cost_of_call = ...

local null = newproxy()
local hook

-- A script that has used up its budget is stopped, also within pcall: from then on, each instruction fails.
hook = function()
  budget = budget - step
  if budget < 0 then
    debug.sethook(hook, "", 1)
    error("the script takes too long", 0)
  end
end

local order = { number = 1, string = 2, boolean = 3 }

local function before(a, b)
  local kind, other = type(a), type(b)
  if kind ~= other then return order[kind] < order[other] end
  if kind == "boolean" then return a and not b end
  return a < b
end

local function sorted_keys(t)
  local keys = {}
  for key in next, t do
    if not order[type(key)] then error("the keys of a table that is looped over must be numbers, strings or booleans", 3) end
    keys[#keys + 1] = key
  end
  table.sort(keys, before)
  return keys
end

local function sorted_pairs(t)
  local keys, place = sorted_keys(t), 0
  return function()
    repeat
      place = place + 1
      local key = keys[place]
      if key == nil then return nil end
      if rawget(t, key) ~= nil then return key, t[key] end
    until false
  end, t, nil
end

local function sorted_next(t, last)
  local found
  for key in next, t do
    if (last == nil or before(last, key)) and (found == nil or before(key, found)) then found = key end
  end
  return found, found ~= nil and t[found] or nil
end

local function text(value)
  local meta = getmetatable(value)
  if type(meta) == "table" and meta.__tostring then return meta.__tostring(value) end
  local kind = type(value)
  if kind == "table" or kind == "function" or kind == "userdata" then return kind end
  return tostring(value)
end

local function random(low, high)
  local share = host_random()
  if not low then return share end
  if not high then low, high = 1, low end
  if low > high then error("bad argument to 'random' (interval is empty)", 2) end
  return low + math.floor(share * (high - low + 1))
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  log = function() end,
  set_repl = function() end,
  replicate_commands = function() return true end,
  sha1hex = function(data) return host_library("sha1hex", data) end,
  status_reply = function(ok) return { ok = ok } end,
  error_reply = function(err) return { err = err } end,
}

function redis.pcall(...)
  budget = budget - cost_of_call
  return host_call(...)
end

function redis.call(...)
  local reply = redis.pcall(...)
  if type(reply) == "table" and reply.err then error(reply, 0) end
  return reply
end

local function copy(t, ...)
  local found = {}
  for _, name in ipairs({ ... }) do found[name] = t[name] end
  return found
end

local libraries = {
  redis = redis,
  string = copy(string, "byte", "char", "find", "format", "gmatch", "gsub", "len", "lower", "match", "rep", "reverse", "sub", "upper"),
  table = copy(table, "concat", "getn", "insert", "maxn", "remove", "sort"),
  math = copy(math, "abs", "acos", "asin", "atan", "atan2", "ceil", "cos", "cosh", "deg", "exp", "floor", "fmod", "frexp", "huge",
    "ldexp", "log", "log10", "max", "min", "modf", "pi", "pow", "rad", "sin", "sinh", "sqrt", "tan", "tanh"),
  cjson = { null = null },
  cmsgpack = {},
}
libraries.math.random = random
libraries.math.randomseed = function(seed) host_seed(seed) end
for library, names in pairs({ cjson = { "encode", "decode" }, cmsgpack = { "pack", "unpack" } }) do
  for _, name in ipairs(names) do
    libraries[library][name] = function(value)
      local result, problem = host_library(name, value, null)
      if problem then error(problem, 2) end
      return result
    end
  end
end

local globals = copy(_G, "_VERSION", "assert", "error", "ipairs", "pcall", "rawequal", "rawget", "rawset", "select", "setmetatable",
  "tonumber", "type", "unpack", "xpcall")
for name, library in pairs(libraries) do globals[name] = library end
globals.pairs, globals.next, globals.tostring = sorted_pairs, sorted_next, text
globals._G = globals
globals.getmetatable = function(value) return type(value) == "table" and getmetatable(value) or nil end
globals.loadstring = function(code, name)
  if type(code) ~= "string" or code:byte() == 27 then return nil, "only text can be loaded" end
  local loaded, problem = loadstring(code, name)
  return loaded and setfenv(loaded, globals), problem
end

local function confined(run)
  setmetatable(globals, {
    __index = function(_, name) error("Script attempted to access nonexistent global variable '" .. text(name) .. "'", 2) end,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = false,
  })
  debug.sethook(hook, "", step)
  local ok, result = pcall(run)
  debug.sethook()
  return ok and "ok" or "error", result
end

local function run_script(code, keys, arguments)
  local script, problem = loadstring(code, "@user_script")
  if not script then return "compile", problem end
  globals.KEYS, globals.ARGV = keys, arguments
  return confined(setfenv(script, globals))
end

local known_flags = { ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true, ["allow-cross-slot-keys"] = true }

-- What redis.register_function is given: a name and a function, or a table with these and more.
local function registered(...)
  local given = ...
  if select("#", ...) == 2 then
    local name, callback = ...
    if type(name) ~= "string" then error("first argument to redis.register_function must be a string", 0) end
    if type(callback) ~= "function" then error("second argument to redis.register_function must be a function", 0) end
    given = { function_name = name, callback = callback }
  elseif select("#", ...) ~= 1 then
    error("wrong number of arguments to redis.register_function", 0)
  elseif type(given) ~= "table" then
    local only = "is only applicable to Lua table (representing named arguments)."
    error("calling redis.register_function with a single argument " .. only, 0)
  end
  if type(given.function_name) ~= "string" then error("redis.register_function must get a function name argument", 0) end
  if type(given.callback) ~= "function" then error("redis.register_function must get a callback argument", 0) end
  for _, flag in ipairs(given.flags or {}) do
    if not known_flags[flag] then error("unknown flag given", 0) end
  end
  return given
end

-- Load a library. Returns the names, descriptions and flags of its functions or, if one is named, what that returns.
local function run_library(code, wanted, keys, arguments)
  local library, problem = loadstring(code, "@user_function")
  if not library then return "compile", problem end
  setfenv(library, globals)
  local functions, call, protected_call = {}, redis.call, redis.pcall
  redis.call, redis.pcall = nil, nil
  redis.register_function = function(...) functions[#functions + 1] = registered(...) end
  return confined(function()
    library()
    redis.call, redis.pcall, redis.register_function = call, protected_call, nil
    local found = {}
    for place, each in ipairs(functions) do
      if each.function_name:lower() == wanted then return each.callback(keys, arguments) end
      found[place] = { each.function_name, each.description or "", each.flags or {} }
    end
    return found
  end)
end

return run_script, run_library
