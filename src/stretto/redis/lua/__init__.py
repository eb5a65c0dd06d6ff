"""Scripts in Lua, which run on all replicas alike: `sandbox.lua` is what they see, `runtime` runs it, and the others serve it."""
