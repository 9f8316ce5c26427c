"""How work shares a member's one core: waiting without a task, slices, and fairness among clients."""
