// An intruder who has the credentials of the bucket, but not the target's key. It deletes, overwrites and
// adds objects, chooses their dates, and locks its own. It cannot remove a locked version.
import type { Dice } from '../../helpers/dice.ts'
import type { SimBucket, Version } from '../world/bucket.ts'
import type { Stage } from './stage.ts'

/** Attacks one bucket. */
export class Intruder {
  readonly #stage: Stage
  readonly #bucket: SimBucket
  readonly #hasKey: boolean
  readonly #dice: Dice

  /** `hasKey` says whether the target signs its backups. */
  constructor(stage: Stage, bucket: SimBucket, hasKey: boolean) {
    this.#stage = stage
    this.#bucket = bucket
    this.#hasKey = hasKey
    this.#dice = stage.dice.fork()
  }

  /** Attacks in some rounds: at once, or in the middle of the work. */
  beginRound(): void {
    const [strikes, step] = [this.#dice.chance(0.35), this.#dice.pick([0, 0, 10, 30])]
    const dice = this.#dice.fork()
    if (!strikes) return
    if (step === 0) this.#attack(dice)
    else this.#stage.world.afterSteps(1 + dice.below(step), () => this.#attack(dice))
  }

  /** Does what the operator does to "delete those objects". Returns false if one of them is locked. */
  removeForgeries(): boolean {
    const forged = [...this.#bucket.objects.values()].flat().filter(one => !one.isGenuine)
    return forged.map(version => this.#bucket.remove(version, 'destroyed')).every(Boolean)
  }

  /** Adds junk to every part and manifest, with a date before that of the genuine version. */
  backdate(): void {
    for (const key of [...this.#bucket.objects.keys()].filter(one => /^(data|manifests)/.test(one)))
      this.#bucket.add({ key, body: 'x', timeMs: 0, isGenuine: false, lockEndMs: 0 })
  }

  #attack(dice: Dice): void {
    const bucket = this.#bucket
    const all = [...bucket.objects.values()].flat().filter(one => one.isGenuine && one.body)
    const victim = dice.pick(all.filter(one => /^(data|manifests)\//.test(one.key)))
    if (!victim) return
    const { key } = victim
    const put = (key: string, body: string | null) => this.#put(dice, key, body)
    const attacks: Record<string, () => void> = {
      deletes: () => this.#delete(dice, victim),
      corrupts: () => put(key, 'x'.repeat(victim.body!.length)),
      truncates: () => put(key, victim.body!.slice(0, 9)),
      shadows: () => put(key.replace(/\w+(\.zst|\.json)/, '1$1'), 'x'),
      'deletes everything but': () => {
        for (const one of all) if (one !== victim) this.#delete(dice, one)
      },
      'backdates junk for everything, such as': () => this.backdate(),
      // Without a key and without versions, a reader has to trust the marker.
      ...((this.#hasKey || bucket.hasLocks) && {
        'forges the marker, and spares': () => put('shoal-target.json', '{"format":2}\n'),
      }),
    }
    const name = dice.pick(Object.keys(attacks))
    this.#stage.world.trace('intruder', () => `${name} ${key}`)
    attacks[name]!()
  }

  #delete(dice: Dice, version: Version): void {
    if (!this.#bucket.remove(version, 'destroyed')) this.#put(dice, version.key, null)
  }

  #put(dice: Dice, key: string, body: string | null): void {
    const { world, plan } = this.#stage
    const timeMs = world.nowMs + dice.pick([-100, 0, 100]) * plan.periodMs
    const locks = this.#bucket.hasLocks && body !== null && dice.chance(0.3)
    const lockEndMs = locks ? world.nowMs + 2 * plan.periodMs : 0
    this.#bucket.add({ key, body, timeMs, isGenuine: false, lockEndMs })
  }
}
