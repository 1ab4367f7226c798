// Lets a rebuilt cluster continue the mirrors of the lost one (docs/internals/mirrors.md). The key of a
// mirror is all that its secondary asks for, so the new primary takes that from the saved configuration.
import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterState } from '../../../data/state.ts'
import { findVolume } from '../../../state/lookups.ts'
import { volumeById } from '../../../state/sites.ts'
import type { SiteContext } from '../jobs/job.ts'
import { defaultRetention } from './mirror-view.ts'
import { refuseUnavailable } from './mirrors.ts'
import type { ReplicaReport } from './partner.ts'
import { partnerOf } from './partner-ids.ts'
import type { Remotes } from './remotes.ts'
import type { OtherSideSchema } from './schemas.ts'

/**
 * The fields of a mirror that are saved with the cluster's configuration in a backup target. The
 * key is a secret.
 */
export interface SavedMirror {
  name: string
  key: string
  /** The ID of the other cluster. */
  partner: string
  /** The names of the mirrored volumes. The two sides pair them by their order. */
  volumes: string[]
}

/** The other side of a saved mirror. It is `unknown` if no remote leads there, or none answers. */
export type OtherSide = Static<typeof OtherSideSchema>

/** Returns what a configuration keeps of the mirrors of this cluster. */
export function savedMirrors(state: ClusterState): SavedMirror[] {
  return state.sites.mirrors.map(mirror => ({
    name: mirror.name,
    key: mirror.key,
    partner: partnerOf(state, mirror),
    volumes: mirror.volumes.map(id => volumeById(state, id).name),
  }))
}

/** Takes over the mirrors of a lost cluster, when that is rebuilt from its backups. */
export class Adoptions {
  readonly #context: SiteContext
  readonly #remotes: Remotes

  constructor(context: SiteContext, remotes: Remotes) {
    this.#context = context
    this.#remotes = remotes
  }

  /** Asks the other side of each mirror for its role and its newest point. */
  probe(mirrors: readonly SavedMirror[]): Promise<OtherSide[]> {
    const probeOne = async (mirror: SavedMirror): Promise<OtherSide> => {
      const { name } = mirror
      try {
        const { report } = await this.#meet(mirror)
        if (!report) return { name, other_side: 'deleted', last_point_at: null }
        const { summary, base_ms } = report
        const last_point_at = base_ms === undefined ? null : new Date(base_ms).toISOString()
        const other_side = summary.role === 'secondary' ? 'secondary' : 'primary'
        return { name, other_side, last_point_at }
      } catch (thrown) {
        if (!(thrown instanceof ShoalError)) throw thrown
        return { name, other_side: 'unknown', last_point_at: null }
      }
    }
    return Promise.all(mirrors.map(probeOne))
  }

  /**
   * Makes this cluster the primary of the saved mirror `name`. If the secondary may have newer data
   * than the backups of the time `restored_from`, the mirror starts paused, because its first point
   * would replace that.
   * @throws ShoalError `not_found` if its key was not saved, or its other side is gone; `conflict` if that is
   *   no secondary; the errors of the connection.
   */
  async adopt(
    mirrors: readonly SavedMirror[],
    name: string,
    wanted: { every_ms: number; limit: number | null; restored_from: string },
  ): Promise<void> {
    const { cluster } = this.#context
    const saved = mirrors.find(one => one.name === name)
    const { report, partner } = saved ? await this.#meet(saved) : {}
    if (!saved || !report || !partner) {
      throw new ShoalError('not_found', `mirror ${name} cannot be adopted`, {
        why: saved ? 'its other side has been deleted' : 'the configuration lacks its key',
        next: 'create it again: shoal mirror create --help',
      })
    }
    const { name: partner_name } = await partner.identify()
    if (report.summary.role !== 'secondary') {
      throw new ShoalError('conflict', `cluster ${partner_name} is the primary of mirror ${name}`, {
        why: 'the restored volumes are older than those there, so mirror them back under other names',
      })
    }
    // A secondary of release 1.2 does not report the time.
    const isOlder = (report.base_ms ?? Infinity) <= Date.parse(wanted.restored_from)
    const is_paused = report.summary.base !== null && !isOlder
    await cluster.change(state => {
      const volumes = saved.volumes.map(one => findVolume(state, one))
      refuseUnavailable(state, name, volumes)
      return {
        type: 'create_mirror',
        name,
        key: saved.key,
        partner: saved.partner,
        partner_name,
        volumes: { role: 'primary', volumes: volumes.map(one => one.id) },
        settings: {
          every_ms: wanted.every_ms,
          limit: wanted.limit,
          keep: defaultRetention,
          is_paused,
        },
      }
    })
  }

  /**
   * Contacts the other side of a saved mirror, and returns its report. That is null if the other
   * side has been deleted.
   */
  async #meet({ name, key, partner: id }: SavedMirror) {
    const remote = (await this.#context.cluster.state()).sites.remotes.find(
      one => one.cluster === id,
    )
    if (!remote) {
      throw new ShoalError('conflict', `no remote leads to the other side of mirror ${name}`, {
        next: 'add it again: shoal remote add --help',
      })
    }
    const partner = await this.#remotes.connect(remote)
    // A secondary without a point is no rival, and confirms nothing.
    const summary = { role: 'secondary', term: 0, base: null, current: null } as const
    const report: ReplicaReport | null = await partner.meet({ key, summary }).catch(thrown => {
      if (thrown instanceof ShoalError && thrown.code === 'not_found') return null
      throw thrown
    })
    return { partner, report }
  }
}
