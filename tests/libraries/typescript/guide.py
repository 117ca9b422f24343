"""The TypeScript library and the examples of its guide."""

from tests.support.new_user import PROJECT, code_blocks

LIBRARY = PROJECT / "clients/typescript"
SHOP = PROJECT / "examples/shops/prisma"
GUIDE = code_blocks("clients/typescript/README.md")
