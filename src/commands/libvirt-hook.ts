import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { orEmpty } from '../cli/parse/empty-values.ts'
import { readStandardInput } from '../common/os/bounded-input.ts'

export default class LibvirtHook extends ShoalCommand {
  static override summary = 'Attach the volumes of a libvirt domain for as long as it runs'
  static override description =
    'Call this command from a script in /etc/libvirt/hooks/qemu.d, with the arguments of that ' +
    "script. It reads the domain's XML from standard input. It attaches the volumes before the " +
    'domain starts, hands them over during a live migration, and releases them after it has stopped. ' +
    'A start fails if another host or domain uses one of them, or if a disk on a socket cannot ' +
    'reconnect. Domains without such disks are not affected.'
  static override examples = ['<%= config.bin %> libvirt-hook -- vm0 prepare begin - < vm0.xml']
  static override args = {
    domain: Args.string({ required: true, description: 'domain name' }),
    operation: Args.string({
      required: true,
      description: 'operation, such as prepare',
    }),
    phase: Args.string({ description: 'begin or end' }),
    extra: orEmpty(Args.string({ description: 'further information from libvirt' })),
  }
  static override flags = {
    'link-dir': Flags.string({
      description: "the daemon's setting device.link_dir",
      helpValue: 'PATH',
      default: '/dev/shoal',
    }),
  }

  /**
   * Runs the hook. It prints nothing, because libvirt takes any output as a new XML for the domain.
   */
  protected override readonly acceptsOlderDaemon = true

  async run(): Promise<void> {
    const { args, flags } = await this.parse(LibvirtHook)
    const xml = await readStandardInput('document')
    if (!['prepare', 'migrate', 'restore', 'release'].includes(args.operation)) return
    // Imported lazily, so that other commands do not load the XML parser.
    const { DomainVolumes, parseDomain, requireReconnection } = await import(
      '../drivers/hypervisors/libvirt.ts'
    )
    const { currentMoment, readNote, withNote } = await import(
      '../drivers/hypervisors/libvirt-note.ts'
    )
    const domain = parseDomain(xml, flags['link-dir'])
    if (domain.disks.length === 0) return
    const volumes = new DomainVolumes(this.localClient(flags), domain)
    if (args.operation === 'prepare') {
      const handover = readNote(xml, currentMoment())
      // A running or saved machine cannot correct its disks, and must still be able to continue.
      if (!handover) requireReconnection(xml, flags['link-dir'])
      return volumes.attach(handover)
    }
    // These attach nothing, because libvirt may still refuse, and would then call no further hook.
    if (args.operation === 'migrate' || args.operation === 'restore') {
      const handover = args.operation === 'migrate' ? await volumes.planHandover() : []
      process.stdout.write(withNote(xml, handover, currentMoment()))
      return
    }
    const [error] = await volumes.release()
    if (error) throw error
  }
}
