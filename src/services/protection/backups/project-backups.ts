// Deletes the backups of a project that is being removed, after its volumes. It goes through
// `StoredBackups.delete`, so locks, pins and the backups of other clones keep what they need.

import { isOutage } from '../../../common/errors.ts'
import type { BackupTargetRecord, ClusterState } from '../../../data/state.ts'
import { type Project, projectKey } from '../../../state/documents/projects.ts'
import { forEachEntry } from '../../tasks/entries.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { Archive } from './format/archive.ts'
import type { Entry } from './format/catalog.ts'
import { clusterTag } from './format/layout.ts'
import { Owners } from './history/owners.ts'
import type { StoredBackups } from './stored-backups.ts'
import type { Targets } from './targets/targets.ts'

/**
 * Deletes the project's backups in every target, and returns how many had to stay. Those that another cluster
 * has written are not its to delete. `renamed` are the IDs of its former volumes that have had other names.
 */
export async function deleteProjectBackups(
  {
    cluster,
    targets,
    backups,
  }: { cluster: SiteContext['cluster']; targets: Targets; backups: StoredBackups },
  project: Project,
  renamed: readonly number[],
  signal: AbortSignal,
): Promise<number> {
  const state = await cluster.state()
  const owners = new Owners(state)
  const isWrittenHere = (chain: string) => chain.includes(clusterTag(state.cluster_id))
  const isOwn = (one: Entry) => {
    if (!isWrittenHere(one.chain) || !one.manifest || owners.volumeOf(one)) return false
    const owner = owners.projectOf(one)
    if (owner) return projectKey(owner) === projectKey(project)
    return !one.manifest.project && renamed.includes(one.manifest.volume_id ?? 0)
  }
  let kept = 0
  await forEachEntry(changeableTargets(state), signal, async ({ name: target }) => {
    const archive = await targets.open(target)
    const all = Map.groupBy(await archive.backups(null), one => `${one.volume}/${one.chain}`)
    // The chain of a clone is newer than that of its image, which must outlast it.
    const own = [...all.values()]
      .filter(members => members.some(isOwn))
      .sort(([one], [other]) => other!.chain.localeCompare(one!.chain))
      .map(members => ({
        name: `${target}/${members[0]!.volume}@${members[0]!.snapshot}`,
        members,
      }))
    for (let left = own; left.length > 0;) {
      const refused: typeof own = []
      await forEachEntry(left, signal, chain => {
        const { volume, snapshot } = chain.members[0]!
        return backups.delete({ target, volume, snapshot }, false).catch(thrown => {
          if (thrown.code !== 'refused') throw thrown
          refused.push(chain)
        })
      })
      if (refused.length === left.length) kept += refused.flatMap(one => one.members).length
      left = refused.length === left.length ? [] : refused
    }
    await deleteAbandoned(archive, project.prefix, isWrittenHere)
  })
  return kept
}

/** Opens each target, and throws an error that waiting will not end, such as that of wrong credentials. */
export async function checkTargets(state: ClusterState, targets: Targets): Promise<void> {
  const open = ({ name }: BackupTargetRecord) =>
    targets.open(name).catch(thrown => {
      if (!isOutage(thrown)) throw thrown
    })
  await Promise.all(changeableTargets(state).map(open))
}

/** A target with `as_of_ms` shows a past time, and cannot be changed. */
function changeableTargets({ sites }: ClusterState): BackupTargetRecord[] {
  return sites.targets.filter(one => typeof one.as_of_ms !== 'number')
}

/** Deletes what cancelled backups have uploaded under the names with a prefix. */
async function deleteAbandoned(
  archive: Archive,
  prefix: string,
  isWrittenHere: (chain: string) => boolean,
) {
  for (const volume of (await archive.bucket.folders('data/')).filter(one =>
    one.startsWith(prefix),
  )) {
    const named = await archive.manifests.names(`manifests/${volume}/`)
    for (const chain of (await archive.chains(volume, named)).filter(isWrittenHere)) {
      const start = { volume, chain, sequence: 0 }
      if (named.some(one => one.chain === chain) || (await archive.lockedUntil(start))) continue
      await archive.deleteFrom(start)
    }
  }
}
