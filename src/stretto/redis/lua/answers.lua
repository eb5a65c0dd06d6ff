-- From version 7 of the store on, this follows `loading.lua`. An answer travels in a table, so that no text is taken for a lack of memory.

do
  local confined_unboxed = confined
  confined = function(box, run)
    local status, result = confined_unboxed(box, function() return { (run()) } end)
    if status == "ok" then return status, result[1] end
    return status, result
  end
end
