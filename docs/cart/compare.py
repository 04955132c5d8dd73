"""Simulates both versions of the cart with the same seeds, and prints what each run finds."""

from functools import partial

from cart import Cart, UnionCart, story

from sadik.sim.programs import simulate

for kind in (UnionCart, Cart):
    for seed in (1, 2, 3):
        try:
            simulate(partial(story, kind=kind), seed=seed)
        except AssertionError as failure:
            print(f"{kind.__name__}, seed {seed}: {failure}")
        else:
            print(f"{kind.__name__}, seed {seed}: correct")
