-- From version 6 of the store on, this follows `sandbox.lua`. It has `next` and `tostring`, which note things about a run's objects.
--
-- Their notes are tables whose keys are objects. Once a key is removed from such a table, addresses decide when it grows. That moves the
-- next collection of garbage, which a script can notice. So no key is removed, and the objects live until the run ends.

do
  local loops, numbers, last_number -- the sorted keys of the tables that `next` goes through; the numbers that stand for addresses
  local confined_without_notes, plain_tostring = confined, base.tostring
  confined = function(box, run)
    loops, numbers, last_number = {}, {}, 0
    local status, result = confined_without_notes(box, run)
    loops, numbers = nil, nil
    return status, result
  end

  -- A loop sorts the keys once, at its second step: the first is often only a test for emptiness.
  base.next = function(t, last)
    local found
    if last == nil then
      for key in next, t do
        if not order[type(key)] then error(unordered, 2) end
        if found == nil or before(key, found) then found = key end
      end
    else
      if not order[type(last)] then error(unordered, 2) end
      local keys = loops[t]
      if not keys or keys[keys.place] ~= last then
        keys = sorted_keys(t)
        keys.place, loops[t] = 0, keys
      end
      repeat
        keys.place = keys.place + 1
        found = keys[keys.place]
      until found == nil or (before(last, found) and rawget(t, found) ~= nil)
    end
    if (last == nil or found == nil) and loops[t] then loops[t] = false end
    if found == nil then return nil end
    return found, t[found]
  end

  base.tostring = function(value)
    local kind = type(value)
    if value == nil or order[kind] then return tostring(value) end
    if value == null or kind == "table" and rawget(debug.getmetatable(value) or nothing, "__tostring") then
      return (plain_tostring(value))
    end
    if not numbers[value] then numbers[value], last_number = last_number + 1, last_number + 1 end
    return ("%s: 0x%08x"):format(kind, numbers[value])
  end
end
