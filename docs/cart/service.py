"""One process of a cart service: ``python service.py NAME ADDRESS [SEED...]``.

It reads the commands ``add ITEM``, ``remove ITEM``, ``items`` and ``retire NODE`` from its standard input.
"""

import asyncio
import sys

from cart import Cart

from sadik.errors import SadikError
from sadik.node.embedded import form_cluster, open_node


async def serve(name, address, *seeds):
    async with open_node(name, peer=address, seeds=seeds) as node:
        await form_cluster(node)
        print("ready", flush=True)
        cart = Cart(node)
        commands = {"add": cart.add, "remove": cart.remove, "retire": node.remove_nodes}
        while line := await asyncio.to_thread(sys.stdin.readline):
            match line.strip().split(maxsplit=1):
                case ["items"]:
                    work = cart.items()
                case [verb, argument] if verb in commands:
                    work = commands[verb](argument)
                case _:
                    print("error: expected add ITEM, remove ITEM, items or retire NODE", flush=True)
                    continue
            try:
                result = await work
                print(sorted(result) if isinstance(result, set) else "ok", flush=True)
            except SadikError as error:
                print(f"error: {error}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    try:
        asyncio.run(serve(*sys.argv[1:]))
    except (SadikError, OSError) as error:
        sys.exit(f"error: {error}")
