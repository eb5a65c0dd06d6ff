"""Space-time diagrams of simulated runs: `recorder` collects the steps of the nodes, `layout` puts them into rows, `svg` draws them."""
