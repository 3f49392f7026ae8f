"""The commands of `valkeyctl backup`."""

import os
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path

import click

from valkeyctl.backup.names import KEEP_DAYS, LATEST
from valkeyctl.cli import options
from valkeyctl.cli.commands.common import CommandGroup, connect_api, exit_on_error, find_one, print_json
lazy from valkeyctl.cli.backup import destination as local
lazy from valkeyctl.cli.backup.backups import (
    backups_with_progress,
    console_output,
    print_backups,
    print_created,
    print_verified,
)
lazy from valkeyctl.cli.backup.destination import LocalBackups
lazy from valkeyctl.cli.backup.download import download_backup
lazy from valkeyctl.cli.backup.restore_keys import describe_restored, restore_keys
lazy from valkeyctl.cli.confirmation import confirm
lazy from valkeyctl.cli.tables import camel_case
lazy from valkeyctl.cli.upload.files import local_data
lazy from valkeyctl.cli.upload.objects import new_target
lazy from valkeyctl.cli.upload.result import bootstrap_spec, describe_removal, spec_lines
lazy from valkeyctl.cli.upload.transfer import upload
lazy from valkeyctl.dataplane.errors import ValkeyctlError
lazy from valkeyctl.dataplane.model import DEFAULT_NAMESPACE
lazy from valkeyctl.operations.steps.backup.commands import Backups, KeySelection, describe_contents

app = CommandGroup("backup", help="Take, inspect, use and delete backups.")


@app.command("create")
@options.instance
@click.option(
    "--adopt",
    type=options.validate_series,
    metavar="SERIES",
    help="Continue the series of an instance that is permanently gone. Retention then deletes its backups too.",
)
@click.option(
    "--keep-for",
    type=options.parse_life,
    metavar="DURATION",
    help=f"How long to keep the backup at least, such as 12h or 90d. Default: {KEEP_DAYS}d, or "
    "`retention.maxAgeDays` if that is less.",
)
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def create_backup(
    *,
    instance: str,
    adopt: str | None,
    keep_for: int | None,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Take a backup now and wait for it. It has a life of its own, and expires no scheduled backup."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        if found.desired.paused:
            raise ValkeyctlError(
                "cannot back up a paused instance", where=instance, remedy="Remove `paused`, and run `pulumi up`."
            )
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            result = backups.create(adopt, keep_for)
    (print_json if json_output else print_created)(result)


@app.command("list")
@options.optional_instance
@options.config_file
@options.destination
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def list_backups(
    *,
    instance: str | None,
    config_file: Path | None,
    destination: str | None,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """List the complete backups in the instance's destination, oldest first."""
    with (
        exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        result = backups.list()
    (print_json if json_output else print_backups)(result)


@app.command("verify")
@options.optional_instance
@click.argument("name", type=options.validate_backup, default=LATEST, help="The backup. Default: latest.")
@options.config_file
@options.destination
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def verify_backup(
    *,
    instance: str | None,
    name: str,
    config_file: Path | None,
    destination: str | None,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Check a backup's checksums, and load its files into a scratch server. Exits with 1 if that fails."""
    if destination and instance and name == LATEST:  # The only argument is the name of the backup.
        name = instance
        instance = None
    with (
        exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        result = backups.verify(name)
    (print_json if json_output else print_verified)(result)


@app.command("download")
@options.optional_instance
@click.argument("name", type=options.validate_backup, default=LATEST, help="The backup. Default: latest.")
@click.option(
    "--to", type=options.PATH, metavar="FOLDER", required=True, help="The folder that gets the backup's directory."
)
@options.config_file
@options.destination
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def download(
    *,
    instance: str | None,
    name: str,
    to: Path,
    config_file: Path | None,
    destination: str | None,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Copy a backup's manifest and RDB files to this machine, and check their checksums."""
    if destination and instance and name == LATEST:  # The only argument is the name of the backup.
        name = instance
        instance = None
    with (
        exit_on_error(),
        _stored_backups(
            instance, namespace, config_file, destination, kubeconfig=kubeconfig, context=context
        ) as backups,
    ):
        try:
            result = download_backup(backups, name, to)
        except KeyboardInterrupt:  # Unlike the Jobs of the other commands, this one does not continue.
            raise click.Abort from None
    if json_output:
        print_json(camel_case(asdict(result)))
    else:
        contents = describe_contents(result.keys, sum(file.size_bytes for file in result.files))
        click.echo(f"Downloaded backup {result.backup} of {result.creator} to {result.directory}: {contents}.")


@app.command("upload")
@click.argument("path", type=options.PATH, help="An RDB file, which may be compressed, or a backup's folder.")
@click.option(
    "--namespace",
    "-n",
    type=options.validate_name,
    metavar="NAME",
    default=DEFAULT_NAMESPACE,
    show_default=True,
    help="The instance's namespace. It is created if missing.",
)
@click.option("--storage-class", help="The PVC's class. Default: the default class.")
@click.option("--size", help="The PVC's size. Default: enough for the files.")
@click.option("--image", help="An image with Python. Default: the agent's.")
@options.yes
@options.json_output
@options.context
@options.kubeconfig
def upload_backup(
    *,
    path: Path,
    namespace: str,
    storage_class: str | None,
    size: str | None,
    image: str | None,
    yes: bool,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Copy an RDB file or a downloaded backup to a new PVC, and print the `bootstrap` key that restores it."""
    with exit_on_error(), ExitStack() as cleanup:
        with console_output() as output:
            data = cleanup.enter_context(local_data(path, output))
        target = new_target(data, namespace, size=size, storage_class=storage_class, image=image)
        api = connect_api(kubeconfig, context)
        claim = f"the new PVC {target.name} ({target.storage}) in namespace {namespace}"
        confirm(f"This copies {data} to {claim}, in {api.target.origin}.", yes=yes)
        with console_output() as output:
            is_new_namespace = upload(api, data, target, output)
    click.echo("Uploaded and verified. Add this to the instance's spec:", err=True)
    if json_output:
        print_json(bootstrap_spec(data, target))
    else:
        click.echo(spec_lines(data, target))
    click.echo(describe_removal(target, kubeconfig, context, is_new_namespace=is_new_namespace), err=True)


@app.command("restore-keys")
@options.instance
@click.argument("name", type=options.validate_backup, default=LATEST, help="The backup. Default: latest.")
@click.option(
    "--match", type=options.validate_pattern, metavar="PATTERN", required=True, help="The keys, as for SCAN: 'shop:*'."
)
@click.option("--overwrite", is_flag=True, help="Also replace the keys that exist.")
@click.option("--dry-run", is_flag=True, help="Only count the keys.")
@options.allow_data_loss
@options.yes
@options.namespace
@options.json_output
@options.context
@options.kubeconfig
def restore_keys_of_backup(
    *,
    instance: str,
    name: str,
    match: str,
    overwrite: bool,
    dry_run: bool,
    allow_data_loss: bool,
    yes: bool,
    namespace: str | None,
    json_output: bool,
    context: str | None,
    kubeconfig: str | None,
) -> None:
    """Restore the missing keys that match a pattern into the running instance, with their TTLs."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        keys = KeySelection(name, os.fsencode(match), overwrite, allow_eviction=allow_data_loss)
        result = restore_keys(found, keys, dry_run=dry_run, yes=yes)
    if json_output:
        print_json(result)
    else:
        click.echo(describe_restored(result))


@app.command("release")
@options.instance
@click.argument("name", type=options.validate_backup, help="The name of the held backup.")
@options.namespace
@options.context
@options.kubeconfig
def release_backup(
    *, instance: str, name: str, namespace: str | None, context: str | None, kubeconfig: str | None
) -> None:
    """Accept a drop in size: let retention delete the backup before it, and let `latest` select those after it."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            backups.release(name)
    click.echo(f"Released backup {name}. Retention applies to it from the next backup on.")


@app.command("delete")
@options.instance
@click.argument("name", type=options.validate_named_backup, help="The name of the backup.")
@options.yes
@options.namespace
@options.context
@options.kubeconfig
def delete_backup(
    *, instance: str, name: str, yes: bool, namespace: str | None, context: str | None, kubeconfig: str | None
) -> None:
    """Delete one of the instance's backups, unless it is held or the only one."""
    with exit_on_error():
        found = find_one(instance, namespace, kubeconfig, context)
        confirm(f"Backup {name} of {found.namespace}/{instance} will be deleted permanently.", yes=yes)
        with backups_with_progress(found.api, found.namespace, instance) as backups:
            result = backups.delete(name)
    click.echo(f"Deleted backup {name}: {describe_contents(result['keys'], result['sizeBytes'])}.")


@contextmanager
def _stored_backups(
    instance: str | None,
    namespace: str | None,
    config_file: Path | None,
    destination: str | None,
    *,
    kubeconfig: str | None,
    context: str | None,
) -> Generator[Backups | LocalBackups]:
    """Yield the backups that the options select. If the instance is gone, the only stack that declares it is used."""
    if bool(instance) == bool(destination) or (destination and config_file):
        raise click.UsageError("Pass either an instance, optionally with --config-file, or --destination.")
    if instance and config_file is None:
        try:
            found = find_one(instance, namespace, kubeconfig, context)
        except ValkeyctlError as error:
            stacks = local.find_in_stacks(instance, namespace)
            if len(stacks) != 1:
                error.remedy += (
                    " For a lost instance, pass `--config-file stacks/Pulumi.<stack>.yaml` or `--destination`."
                )
                raise
            config_file = stacks[0].file
            click.echo(f"{error.what.rstrip('.')}. Using the destination in {config_file}.", err=True)
        else:
            with backups_with_progress(found.api, found.namespace, instance) as backups:
                yield backups
            return
    with console_output() as output, ExitStack() as cleanup:
        if instance and config_file:
            configured = local.ConfiguredInstance.read(config_file, instance)
            storage = local.open_configured(configured, kubeconfig, context, cleanup, output)
            yield LocalBackups(storage, output, configured.creator)
        else:
            yield LocalBackups(local.open_destination(destination or ""), output)
