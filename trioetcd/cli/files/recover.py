"""The `recover` command, which reads the survivors' files and prints how to regain a quorum."""

import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count, zip_longest
from pathlib import Path

import click

from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.stopped import stopped_member, suggesting_salvage
from trioetcd.config.layout import Layout
from trioetcd.startup.files.inspection import Survivor, most_up_to_date, require_one_history
from trioetcd.storage.members import Member
from trioetcd.util import file_checks
from trioetcd.util.fatal_signals import exit_on_signals
from trioetcd.util.terminal import escape_line

_PAIRING = "pass --wal-dir once for each data directory, in the same order"


@click.command("recover")
@click.argument("directories", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--wal-dir",
    "wal_dirs",
    multiple=True,
    type=click.Path(path_type=Path),
    help="WAL directory, if outside the data directory. Repeat it for each of DIRECTORIES, in the same order.",
)
@explained()
@exit_on_signals()
def recover(directories: Sequence[Path], wal_dirs: Sequence[Path]) -> None:
    """Explain how to recover from quorum loss using the surviving data DIRECTORIES, and what would be lost.

    The members must be stopped. Their data is not modified.
    """
    if wal_dirs and len(wal_dirs) != len(directories):
        raise click.UsageError(f"{_PAIRING}. For a member that runs without that flag, pass DIRECTORY/member/wal")
    with ExitStack() as stack:
        candidates = [_candidate(Layout(*paths), stack) for paths in zip_longest(directories, wal_dirs)]
    for line in _advice(candidates):
        click.echo(escape_line(line))


def _candidate(layout: Layout, stack: ExitStack) -> Survivor:
    member = stopped_member(*layout)
    stack.enter_context(member.held())
    if layout.wal_dir is not None and not file_checks.is_directory(layout.wal_dir):
        raise click.ClickException(f"--wal-dir {layout.wal_dir}: no such directory")
    # Another member's WAL usually looks damaged, because it does not continue this member's snapshot.
    doubt = f"Check that {layout.wal_dir} is the WAL of {layout.data_dir}. " if layout.wal_dir else ""
    with suggesting_salvage(member, if_missing=f"{_PAIRING}. ", if_damaged=doubt):
        log = member.read_log()
    survivor = member.read_survivor(log)
    owners = [
        one for one, recorded in survivor.own.lineage.directories.items() if recorded == survivor.own.directory_id
    ]
    if layout.wal_dir is not None and owners and log.member_id not in owners:
        raise click.ClickException(
            f"{layout.wal_dir} is the WAL of member {log.member_id:x}, but {layout.data_dir} belongs to member "
            f"{owners[0]:x}: {_PAIRING}"
        )
    return survivor


def _advice(candidates: Sequence[Survivor]) -> Iterator[str]:
    require_one_history(candidates)
    for one in candidates:
        own = one.entry_in((*one.own.members, *one.committed_members))
        yield (
            f"{one.data_dir}: member {one.log.member_id:x} {own.name if own else '(removed from the cluster)'}, "
            f"entries up to {one.log.last_index} of term {one.log.last_term}, committed "
            f"{one.log.contents.hard_state.commit}, database at revision {one.revision}"
        )
        if one.mark is not None:
            yield f"  It starts only with --force-new-cluster, because {one.mark}"
    forcible = [one for one in candidates if one.entry_in(one.own.members)]
    if not forcible:
        raise click.ClickException(
            "none of these members belongs to the cluster according to its own log, so none can be started: save the "
            "data with `trioetcd utl export DIRECTORY FILE`, and restore that snapshot"
        )
    remaining = [one for one in candidates if one.entry_in((*one.own.members, *one.committed_members))]
    newest = most_up_to_date(remaining)
    leader = max((one for one in remaining if one.last == newest.last), key=lambda one: one.committed)
    unmarked = {one.log.member_id: one for one in remaining if one.mark is None}
    # A membership change takes effect when it is applied. So the committed voters elect the next leader, which then
    # commits the rest of its log, and from there on needs the voters at the end of that log.
    final = _voters(leader.own.members)
    electors = _voters(leader.committed_members) or final
    is_changing = electors.keys() != final.keys()
    voters = min(electors, final, key=lambda voters: len(voters.keys() & unmarked) - _quorum(voters))
    startable = voters.keys() & unmarked
    complete = [one for one in unmarked if one in electors and unmarked[one].has_entry(*leader.committed)]
    behind = [one for one in unmarked if one in electors and one not in complete]
    has_quorum, survive = len(startable) >= _quorum(voters), f"{len(startable)} of {len(voters)} voters survive"
    yield ""
    yield f"The voters of the cluster: {', '.join(f'{one.name} ({one.id:x})' for one in voters.values())}."
    if is_changing:
        yield "A change of the voters is logged but not committed, so it needs a majority both before and after it."
    if not (has_quorum and complete):
        problem = "but they lack committed entries" if has_quorum else "which is not a majority"
        yield from _how_to_force(f"{survive}, {problem}", most_up_to_date(forcible), most_up_to_date(candidates))
    elif len(behind) < _quorum(electors):
        yield f"{survive}, a majority. Start them normally: nothing is lost."
    else:  # in a bare majority, every election needs the vote of a complete member
        first = " and ".join(electors[one].name for one in [*complete, *behind][: _quorum(electors)])
        later = "a minute later" if is_changing else "once the cluster serves"  # the change may cost them the quorum
        yield (
            f"{survive}, but a majority lacks committed entries, as when volumes were restored from snapshots of "
            f"different moments. Start only {first} first, and the others {later}."
        )


def _voters(members: Iterable[Member]) -> dict[int, Member]:
    return {one.id: one for one in members if not one.is_learner}


def _quorum(voters: Collection[int]) -> int:
    return len(voters) // 2 + 1


def _how_to_force(cause: str, best: Survivor, newest: Survivor) -> Iterator[str]:
    """`best` is the most up-to-date member that can be forced, and `newest` that of all members."""
    is_complete = best.has_entry(*newest.last) or newest.entry_in(newest.own.members) is not None
    yield (
        f"{cause}. The most up-to-date log{'' if is_complete else ' that can be forced'} is in {best.data_dir}. It "
        f"contains all acknowledged writes up to entry {best.committed[0]}. Later writes are lost if they reached only "
        "the other members."
    )
    if not is_complete:
        yield (
            f"{newest.data_dir} has later entries, but also its own removal. To keep those entries, save its data and "
            "restore that snapshot, instead of forcing a member:"
        )
        export = ["trioetcd", "utl", "export", *newest.layout.wal_flag, str(newest.data_dir), "recovered.snap"]
        yield f"  {shlex.join(export)}"
    yield "Restart the other members if you can. Otherwise back up this one and start it as a single-member cluster:"
    for command in _backup_commands(best.layout):
        yield f"  {shlex.join(command)}"
    if file_checks.exists(note := best.layout.force_note):
        yield f"  rm {shlex.quote(str(note))}   # it was forced before, and this file disables the flag"
    serve = ["trioetcd", "serve", "--data-dir", str(best.data_dir), "--force-new-cluster", *best.layout.wal_flag]
    yield f"  {shlex.join(serve)} ...   # and its other flags"
    yield "With --config-file, flags are ignored. Add this line to the file instead, and remove it after the start:"
    yield "  force-new-cluster: true"


def _backup_commands(layout: Layout) -> Iterator[list[str]]:
    """Copy the data and the WAL into one directory. Its name is unused, or `cp` would nest it in an earlier copy."""
    data_dir = layout.data_dir
    if data_dir.name in ("", "..") or file_checks.is_symlink(data_dir):
        data_dir = file_checks.real_path(data_dir)
    copies = (Path(f"{data_dir}.copy{number if number > 1 else ''}") for number in count(1))
    inside, copy = Layout(data_dir), Layout(next(one for one in copies if not file_checks.exists(one)))
    has_links = any(map(file_checks.is_symlink, (inside.member, inside.database, inside.snapshots, inside.wal)))
    options = "-aL" if has_links else "-a"  # a copied link would still lead to the files that the force changes
    yield ["cp", options, str(data_dir), str(copy.data_dir)]
    if layout.wal_dir is not None and file_checks.real_path(layout.wal_dir) != file_checks.real_path(inside.wal):
        if file_checks.exists(inside.wal):  # left from before the member got its --wal-dir
            yield ["mv", str(copy.wal), f"{copy.wal}.unused"]
        yield ["cp", "-aL", str(layout.wal), str(copy.wal)]
