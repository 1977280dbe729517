"""Reads the text format of Protocol Buffers, without a schema."""

import re
from collections import deque

TOKEN = re.compile(r"""#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\[[\w.]+[./][A-Za-z][\w./]*]|[\w.+-]+|[{}<>\[\]]""")
ESCAPE = re.compile(rb"\\([0-7]{1,3}|x[0-9a-fA-F]{1,2}|u.{4}|U.{8}|.)")
CONTROLS = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))


def parse(text):
    """A message maps each field to the list of its values. Quoted values are bytes, other scalars text."""
    tokens = [token for token in TOKEN.findall(text) if not token.startswith("#")]
    return message(deque([*tokens, "}"]))


def message(tokens):
    fields = {}
    while (name := tokens.popleft()) not in "}>":
        fields.setdefault(name, []).extend(values(tokens))
    return fields


def values(tokens):
    token = tokens.popleft()
    if token in "{<":
        return [message(tokens)]

    if token == "[":
        items = []
        while tokens[0] != "]":
            items += values(tokens)
        tokens.popleft()
        return items

    if token[0] not in "\"'":
        return [token]
    rest = values(tokens)[0] if tokens[0][0] in "\"'" else b""
    return [ESCAPE.sub(unescaped, token[1:-1].encode()) + rest]


def unescaped(match):
    escape = match[1].decode()
    if escape[0] in "uU":
        return chr(int(escape[1:], 16)).encode()
    if escape[0] == "x":
        return bytes([int(escape[1:], 16)])
    if escape.isdigit():
        return bytes([int(escape, 8)])
    return CONTROLS.get(escape, escape).encode()
