import { Flags } from '@oclif/core'
import { DemoCommand } from '../../cli/demo-command.ts'
import { formatStatus } from '../../cli/format/status.ts'
import { requireDemo } from '../../clients/demo/demo-file.ts'
import type { Demo } from '../../clients/demo/plan.ts'
import { demoUp } from '../../clients/demo/up.ts'
import {
  type DemoView,
  demoHealth,
  formatConsole,
  formatDemo,
  formatNextCommands,
} from '../../clients/demo/view.ts'
import { parseDuration } from '../../common/duration.ts'
import { parseSize } from '../../common/units.ts'

export default class DemoUp extends DemoCommand {
  static override summary = 'Start a demo cluster on this machine'
  static override description =
    'Starts real peers, each with its own directory and file-backed disks, and forms a ' +
    'cluster. It then creates the policy "default" and the volume "demo", and exports the ' +
    'volume. It prints the address of the web console and how to sign in. ' +
    'Running the command again starts any stopped peers and shows their status. ' +
    'Peers and disks that were removed from the cluster are not added back.'
  static override examples = [
    '<%= config.bin %> demo up',
    '<%= config.bin %> demo up --dir ~/demo --peers 5 --disks 2 --json',
  ]
  static override flags = {
    peers: Flags.integer({
      description: 'number of peers (default: 3, or the current number)',
    }),
    disks: Flags.integer({ description: 'number of disks per peer', default: 1 }),
    'disk-size': Flags.string({
      description: 'size of each disk',
      default: '2GiB',
      helpValue: 'SIZE',
    }),
    timeout: Flags.string({
      description:
        'timeout for the peers to start, and for each later step (default: 20s plus 1s per peer, then 15s)',
      helpValue: 'DURATION',
    }),
    'fill-disks': Flags.boolean({
      description: 'write the disk files in full, as disk add does; start-up is slower',
    }),
    'no-volume': Flags.boolean({ description: 'do not create a volume' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(DemoUp)
    const dir = this.demoDir(flags)
    const request = {
      dir,
      peers: flags.peers ?? null,
      disks: flags.disks,
      disk_size: parseSize(flags['disk-size']),
      has_volume: !flags['no-volume'],
      fills_disks: flags['fill-disks'],
      ...(flags.timeout && { ready_ms: parseDuration(flags.timeout) }),
    }
    const view = await demoUp(request, text => this.note(text))
    const text = flags.json ? '' : await formatUp(requireDemo(dir), view)
    this.print(flags.json, view, () => text)
  }
}

async function formatUp(demo: Demo, view: DemoView): Promise<string> {
  const status = formatStatus(await demoHealth(demo))
  const parts = [
    formatDemo(view),
    status,
    formatNextCommands(demo, view),
    await formatConsole(demo),
  ]
  return parts.filter(part => part !== null).join('\n\n')
}
