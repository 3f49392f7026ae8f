"""A small real Valkey module, compiled for the tests that load modules."""

import subprocess
from pathlib import Path

NAME = "example"
#: Replies with the first argument that the module was loaded with.
COMMAND = "example.greeting"
#: The module API is resolved at run time through the first word of the context, so no header file is needed.
_SOURCE = f"""
static int (*reply)(void *, const char *);
static char greeting[64];

static int greet(void *context, void **argv, int argc) {{ return reply(context, greeting); }}

int ValkeyModule_OnLoad(void *context, void **argv, int argc) {{
    int (*get_api)(const char *, void *) = *(void **)context;
    void (*set_attributes)(void *, const char *, int, int);
    int (*create_command)(void *, const char *, void *, const char *, int, int, int);
    const char *(*text_of)(void *, unsigned long *);
    if (argc != 1) return 1;
    get_api("ValkeyModule_SetModuleAttribs", &set_attributes);
    get_api("ValkeyModule_CreateCommand", &create_command);
    get_api("ValkeyModule_StringPtrLen", &text_of);
    get_api("ValkeyModule_ReplyWithSimpleString", &reply);
    set_attributes(context, "{NAME}", 1, 1);
    unsigned long length;
    const char *text = text_of(argv[0], &length);
    for (unsigned long i = 0; i < length && i < sizeof greeting - 1; i++) greeting[i] = text[i];
    return create_command(context, "{COMMAND}", greet, "readonly", 0, 0, 0);
}}
"""


def compile_module(folder: Path) -> Path:
    """Compile the module into `folder`, and return its path. It needs no C library, so any server image can load it."""
    path = folder / f"lib{NAME}.so"
    command = ["cc", "-shared", "-fPIC", "-nostdlib", "-fno-stack-protector", "-x", "c", "-o", str(path), "-"]
    subprocess.run(command, input=_SOURCE, text=True, check=True, timeout=60)
    return path
