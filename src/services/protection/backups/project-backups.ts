// Deletes the backups of a project that is being removed, after its volumes. It goes through
// `StoredBackups.delete`, so locks, pins and the backups of other clones keep what they need.
import { type Project, projectKey } from '../../../state/documents/projects.ts'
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
  for (const { name: target, as_of_ms } of state.sites.targets) {
    // Such a target shows a past time, and cannot be changed.
    if (typeof as_of_ms === 'number') continue
    const archive = await targets.open(target)
    const all = Map.groupBy(await archive.backups(null), one => `${one.volume}/${one.chain}`)
    // The chain of a clone is newer than that of its image, which must outlast it.
    const own = [...all.values()]
      .filter(members => members.some(isOwn))
      .sort(([one], [other]) => other!.chain.localeCompare(one!.chain))
    for (let left = own; left.length > 0;) {
      const refused: Entry[][] = []
      for (const members of left) {
        signal.throwIfAborted()
        const { volume, snapshot } = members[0]!
        await backups.delete({ target, volume, snapshot }, false).catch(thrown => {
          if (thrown.code !== 'refused') throw thrown
          refused.push(members)
        })
      }
      if (refused.length === left.length) kept += refused.flat().length
      left = refused.length === left.length ? [] : refused
    }
    await deleteAbandoned(archive, project.prefix, isWrittenHere)
  }
  return kept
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
