import { accessSync, constants } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { Flags, type Interfaces } from '@oclif/core'
import { ApiClient } from '../api/client.ts'
import { confirmFlags, ShoalCommand } from '../cli/base-command.ts'
import { type OwnContent, refuseOtherContent } from '../cli/output-file.ts'
import { resolveServer } from '../cli/server-address.ts'
import { renderHtml } from '../clients/qualify/html.ts'
import { type Fault, faults, type Report } from '../clients/qualify/report.ts'
import { qualifyCluster } from '../clients/qualify/run.ts'
import { refuseLiveRun, removeScratch } from '../clients/qualify/scratch.ts'
import { renderText } from '../clients/qualify/tables.ts'
import { parsePositiveDuration } from '../common/duration.ts'
import { ShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'

/**
 * The time limit of a drill's status request, after which it asks again. Asking sooner would pile
 * requests up on a slow peer.
 */
const pollTimeoutMs = 15_000
const runtimeMsMax = 600_000

type Values = Interfaces.InferredFlags<typeof Qualify.flags & typeof Qualify.baseFlags>

const earlierReport: OwnContent = {
  title: 'an earlier report',
  kind: 'document',
  matches: text => text.includes('<title>Shoal qualification'),
}

export default class Qualify extends ShoalCommand {
  static override summary =
    'Test whether the hardware is fast enough, and keeps acknowledged writes'
  static override description =
    'Checks the write cache of each drive, and measures each drive, each link, a volume and its ' +
    'block device. It verifies all data that it reads, and names what limits the writes. With ' +
    '--drill, it instead asks you to cause a fault under load, and then checks each replica before ' +
    'its resync. It writes only to scratch volumes, which it removes, but slows other volumes down. ' +
    'The report has no names, addresses or serial numbers. The exit status is 1 if a test fails.'
  static override examples = [
    '<%= config.bin %> qualify --html report.html',
    '<%= config.bin %> qualify --drill server --target p3',
    '<%= config.bin %> qualify --drive /dev/sdb',
  ]
  static override flags = {
    ...confirmFlags,
    policy: Flags.string({ description: 'policy to test', default: 'default', helpValue: 'NAME' }),
    runtime: Flags.string({
      description: 'duration of each measurement',
      default: '5s',
      helpValue: 'DURATION',
    }),
    drill: Flags.string({
      description:
        'what you will pull: a drive, the cables or the power of one server, or all power',
      options: [...faults],
    }),
    target: Flags.string({
      description: 'peer at which the drill is aimed (default: the last other peer with disks)',
      helpValue: 'NAME',
      dependsOn: ['drill'],
    }),
    drive: Flags.string({
      description: 'instead test this blank drive, and overwrite parts of it; needs no daemon',
      helpValue: 'PATH',
      exclusive: ['drill'],
    }),
    html: Flags.string({ description: 'also write the report to this file', helpValue: 'FILE' }),
    clean: Flags.boolean({
      description: 'only remove the scratch volumes of a run that was killed',
      exclusive: ['drill', 'drive', 'html'],
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(Qualify)
    if (flags.clean) {
      const session = { api: this.client(flags) }
      await refuseLiveRun(session)
      const removed = await removeScratch(session)
      return this.print(flags.json, { removed }, () => `removed ${removed} scratch volumes`)
    }
    if (flags.html !== undefined) {
      requireWritable(flags.html)
      await refuseOtherContent(flags.html, earlierReport)
    }
    const interrupt = new AbortController()
    // A second signal ends the process at once.
    for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => interrupt.abort())
    // The cleanup must outlast a closed pipe or terminal. Both the shell and Linux report a hangup.
    process.on('SIGHUP', () => interrupt.abort())
    process.stderr.on('error', () => interrupt.abort())
    const report = await this.#test(flags, interrupt.signal).catch(thrown => {
      if (!interrupt.signal.aborted) throw thrown
      return process.exit(exitCode.interrupted)
    })
    this.print(flags.json, report, () => renderText(report))
    if (flags.html !== undefined) await writeFile(flags.html, renderHtml(report))
    if (report.result === 'failed') process.exitCode = exitCode.failed
  }

  async #test(flags: Values, signal: AbortSignal): Promise<Report> {
    const runtimeMs = Math.min(parsePositiveDuration(flags.runtime), runtimeMsMax)
    const common = { runtimeMs, signal, note: (text: string) => this.note(text) }
    if (flags.drive !== undefined) {
      this.localClient(flags)
      const { UnusedDrive } = await import('../clients/qualify/unused-drive.ts')
      const drive = await UnusedDrive.open(flags.drive)
      await this.confirmDestructive(`overwrite parts of ${flags.drive}`, flags.drive, flags)
      return drive.qualify(common)
    }
    if (flags.peer !== undefined) {
      throw new ShoalError('usage', 'this command tests all peers', {
        next: 'omit --peer; to aim a drill at a peer, use --target',
      })
    }
    const quick = new ApiClient(resolveServer(flags, process.env.SHOAL_TOKEN), pollTimeoutMs)
    const drill = flags.drill ? { fault: flags.drill as Fault, target: flags.target, quick } : null
    return qualifyCluster({ ...common, api: this.client(flags), policy: flags.policy, drill })
  }
}

/**
 * Fails if the report could not be written to `path`, so that a mistyped path does not cost the
 * operator a whole run.
 */
function requireWritable(path: string): void {
  try {
    accessSync(dirname(resolve(path)), constants.W_OK)
  } catch (thrown) {
    const why = (thrown as Error).message
    throw new ShoalError('usage', `cannot write ${path}`, { why, next: 'choose another path' })
  }
}
