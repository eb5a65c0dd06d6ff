"""Durable timers: the container, its hidden operations, and the view of due timers. `stretto.core.timers` explains how they fire."""
