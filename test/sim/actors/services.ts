// The operator of one service with two volumes, and the faults that only a workload can have. At the end,
// the service must return and survive one more lasting fault, without any request.
import { workloadsOf } from '../../../src/state/exports/workloads.ts'
import { ServiceChecker } from '../checks/services.ts'
import type { Input } from '../world/api.ts'
import type { Cluster } from '../world/cluster.ts'
import type { Peer } from '../world/peer.ts'
import type { Remedy, Stage, Workload } from './stage.ts'

const name = 'db'
const volumes = ['data', 'wal']
/** The limit of an orderly stop, the longest backoff after a failure, and the wait after a fence. */
const recoveryMs = 450_000

/** The workload `services`. */
export class Services implements Workload {
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #checker: ServiceChecker

  constructor(stage: Stage) {
    this.#stage = stage
    this.#cluster = stage.addCluster('a')
    const { peers } = this.#cluster
    this.#checker = new ServiceChecker(stage.world, this.#cluster, peers, volumes)
    for (const peer of peers)
      peer.unit.observers.push(isStart => this.#checker.followStart(peer, isStart))
  }

  async setUp(): Promise<void> {
    for (const volume of volumes) await this.#stage.createVolume(this.#cluster, volume)
    await this.#stage.require(this.#cluster, 'service.create', {
      body: { name, kind: 'unit', target: 'db.service', volumes },
    })
  }

  beginRound(): void {
    const { world, dice } = this.#stage
    world.step(dice.pick([0, 5_000, 20_000]))
    // An idle service takes no steps, at which a fault could begin.
    for (let count = 0; count < 5; count++)
      world.outside.after(dice.below(2_000), () => world.step())
    if (!this.#stage.has('faults')) return
    for (const { unit } of this.#cluster.peers)
      Object.assign(unit, {
        isBroken: dice.chance(0.08),
        isStubborn: dice.chance(0.08),
        canPause: dice.chance(0.7),
      })
    const peer = dice.chance(0.6) ? this.#runner() : undefined
    const victim = peer ?? dice.pick(this.#cluster.peers)
    const ms = dice.pick([3_000, 9_000, 20_000])
    const fault = dice.pick(['pause', 'mute', 'isolate', 'crash'] as const)
    if (dice.chance(0.6))
      world.afterSteps(1 + dice.below(12), () => this.#inject(fault, victim, ms))
  }

  #inject(fault: 'pause' | 'mute' | 'isolate' | 'crash', peer: Peer, ms: number): void {
    const { world } = this.#stage
    world.trace('fault', () => `${fault} ${peer.name} for ${ms} ms`)
    world.step(ms)
    if (fault === 'crash') return void peer.unit.exit(0)
    const set = (isActive: boolean) => {
      if (fault === 'isolate') peer.setIsolated(isActive)
      else peer.setMuted(isActive)
      if (fault === 'pause') peer.control?.setPaused(isActive)
    }
    set(true)
    world.outside.after(ms, () => set(false))
  }

  actions() {
    const peer = this.#stage.dice.pick(this.#cluster.peers).name
    const stop = async () => {
      if ((await this.#set({ enabled: false })).outcome === 'done')
        this.#checker.checkStopped('not-stopped', 'its stop was acknowledged')
    }
    return [
      () => this.#set({ serve_on: peer }),
      () => this.#set({ serve_on: peer }),
      () => this.#set({ enabled: true }),
      () => this.#set({ remove_peers: [peer] }),
      () => this.#set({ add_peers: [peer] }),
      stop,
    ]
  }

  remedies(): Remedy[] {
    const rehearse = (cluster: Cluster, to: string) => {
      for (const { unit } of cluster.peers) unit.isBroken = false
      return this.#stage.call(cluster, 'service.rehearse', { params: { name }, body: { to } })
    }
    return [
      [/shoal service set db --enable/, () => this.#set({ enabled: true })],
      [/shoal service rehearse db --to (\w+)/, rehearse],
    ]
  }

  checkPromises(): void {
    this.#checker.checkRunning('service-owed', 'while the status is OK')
  }

  async drill(): Promise<void> {
    const { world, dice } = this.#stage
    const { peers } = this.#cluster
    for (const { unit } of peers) Object.assign(unit, { isBroken: false, isStubborn: false })
    if (!this.#record().settings.is_enabled) await this.#set({ enabled: true })
    await this.#expectRunning('after the faults have ended')
    const victim = this.#runner()
    if (!victim || this.#record().settings.candidates.length < 2) return
    if (dice.chance(0.1)) return this.#restartDaemon(victim)
    if (dice.chance(0.1)) return this.#breakEverywhere(victim)
    if (dice.chance(0.1)) return this.#hang(victim)
    const [fault, set] = dice.pick<[string, (isActive: boolean) => void]>([
      ['has lost its power', isActive => victim.setPowered(!isActive)],
      ['is isolated', isActive => victim.setIsolated(isActive)],
      ['has no control process', isActive => (isActive ? victim.kill() : victim.start())],
    ])
    world.trace('fault', () => `${victim.name} ${fault}`)
    set(true)
    await this.#wait(() => !victim.unit.isAlive)
    await this.#expectRunning(`while ${victim.name} ${fault}`)
    if (victim.unit.isAlive)
      world.fail('hold-time', `the unit runs although ${victim.name} ${fault}`)
    set(false)
    await world.settle()
  }

  async #restartDaemon(victim: Peer): Promise<void> {
    const { world } = this.#stage
    await world.settle()
    const before = this.#checker.starts
    world.trace('fault', () => `the control process of ${victim.name} restarts`)
    victim.kill()
    victim.start()
    await world.outside.sleep(12_000)
    if (this.#checker.starts > before || this.#runner() !== victim)
      world.fail('adopted', `the unit has not survived a restart of the daemon on ${victim.name}`)
  }

  async #hang(victim: Peer): Promise<void> {
    this.#stage.world.trace('fault', () => 'the unit hangs')
    victim.unit.hang()
    await this.#expectRunning('after it has hung')
  }

  /** The peers keep trying at growing intervals, and the finding has the unit's error. */
  async #breakEverywhere(victim: Peer): Promise<void> {
    const { world } = this.#stage
    const { peers } = this.#cluster
    const before = this.#checker.starts
    world.trace('fault', () => 'the unit crashes, and starts nowhere')
    for (const { unit } of peers) unit.isBroken = true
    victim.unit.exit(0)
    await world.outside.sleep(120_000)
    const starts = this.#checker.starts - before
    const { reasons } = (await this.#stage.status(this.#cluster))!
    const finding = reasons.find(one => one.code === 'service_down')?.message
    // A peer makes three attempts at first, and one each after 30 s and a further 60 s.
    if (starts > 5 * this.#record().settings.candidates.length || !finding?.includes('status 1'))
      world.fail('backs-off', `${starts} starts have failed, and the finding is: ${finding}`)
    for (const { unit } of peers) unit.isBroken = false
    await this.#expectRunning('after its repair')
  }

  #isSteady(): boolean {
    const { owner, epoch, reports } = this.#record()
    const report = reports.find(one => one.peer === owner)
    return this.#runner()?.id === owner && report?.epoch === epoch && report.phase === 'serving'
  }

  async #expectRunning(occasion: string): Promise<void> {
    await this.#wait(() => this.#isSteady())
    this.#checker.checkRunning('eventually-one', occasion)
  }

  async #wait(isDone: () => boolean): Promise<void> {
    const { world } = this.#stage
    for (const endMs = world.nowMs + recoveryMs; !isDone() && world.nowMs < endMs;)
      await world.outside.sleep(500)
  }

  #runner(): Peer | undefined {
    return this.#cluster.peers.find(one => one === this.#checker.runner)
  }

  #record() {
    return workloadsOf(this.#cluster.state)[0]!
  }

  #set(body: NonNullable<Input<'service.set'>['body']>) {
    return this.#stage.call(this.#cluster, 'service.set', { params: { name }, body })
  }
}
