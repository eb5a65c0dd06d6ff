-- From version 7 of the store on, this follows `guards.lua`. It keeps code from Lua 5.1 that would damage its memory.
--
-- Lua hardly checks compiled code, so all code is read as text.
--
-- Lua writes beyond its stack if a function uses `...`, and a call omits many of its named parameters (CVE-2014-5461). So such a function
-- gets all its arguments by `...`. Each line keeps its number.
--
--     function(a, b, c, d, e, ...) return ... end
--     function(...) local a, b, c, d, e = ...; return __select(6, ...) end

do
  local most_named = 4 -- the most named parameters that are left alone: with `self`, they fit into the five spare slots of the stack

  -- The tokens of code without syntax errors, comments left out; and the place of each.
  local function tokens_of(code)
    local tokens, places, place = {}, {}, code:find("%S")
    while place do
      local token = code:match("^[%w_]+", place) or code:match("^%.%.?%.?", place) or code:sub(place, end_of_token(code, place))
      if token:sub(1, 2) ~= "--" then tokens[#tokens + 1], places[#places + 1] = token, place end
      place = code:find("%S", place + #token)
    end
    return tokens, places
  end

  -- What replaces tokens, by their indices.
  local function replacements_of(tokens)
    local replacements, index = {}, 1
    local blocks = { { named = 0 } } -- for each open block, the parameters of its function
    while tokens[index] do
      local token, parameters = tokens[index], blocks[#blocks]
      if token == "function" then
        while tokens[index] ~= "(" do index = index + 1 end
        local opening = index
        while tokens[index] ~= ")" do index = index + 1 end
        blocks[#blocks + 1] = { opening = opening, closing = index, named = (index - opening) / 2 - 1 }
      elseif token == "do" or token == "if" then
        blocks[#blocks + 1] = parameters
      elseif token == "end" then
        blocks[#blocks] = nil
      elseif token == "..." and parameters.named > most_named then
        replacements[parameters.opening], replacements[parameters.closing - 2], replacements[parameters.closing] = "(...) local ", "=", ";"
        replacements[index] = " __select(" .. parameters.named + 1 .. ", ...)" .. (tokens[index + 1] == "(" and ";" or "")
      end
      index = index + 1
    end
    return replacements
  end

  -- The code with such functions rewritten; nil if it has none.
  local function rewritten(code)
    if not code:find("%.%.%.%s*[)-]") then return nil end
    local tokens, places = tokens_of(code)
    local replacements, parts, copied = replacements_of(tokens), {}, 0
    for _, index in ipairs(sorted_keys(replacements)) do
      parts[#parts + 1], copied = code:sub(copied + 1, places[index] - 1) .. replacements[index], places[index] + #tokens[index] - 1
    end
    return parts[1] and "local __select = select; " .. table.concat(parts) .. code:sub(copied + 1)
  end

  local load_unguarded = load_portably
  load_portably = function(code, name)
    local loaded, problem = load_unguarded(code:byte() == 27 and " " .. code or code, name)
    local safe = loaded and rewritten(code)
    if safe then return load_unguarded(safe, name or code) end
    return loaded, problem
  end
end
