import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatService } from '../../cli/format/shares.ts'
import { listFlag } from '../../cli/parse/iscsi-flags.ts'
import { probeFlag } from '../../cli/parse/share-flags.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ServiceSet extends ShoalCommand {
  static override summary = 'Move, stop or start a service, or change its peers or its supervision'
  static override description =
    'A move stops the service in an orderly way, and starts it on the other peer. A disabled ' +
    'service keeps its settings, and detaches its volumes, for example for a rollback.\n\n' +
    'While a service is unsupervised, you can stop and start its units on the serving peer, for ' +
    'example to upgrade them. It still moves if that peer fails.'
  static override examples = [
    '<%= config.bin %> service set db --serve-on p2',
    '<%= config.bin %> service set db --disable',
    '<%= config.bin %> service set db --unsupervised 1h',
  ]
  static override args = { name: Args.string({ required: true, description: 'service name' }) }
  static override flags = {
    'add-peer': listFlag('peer that may run the service from now on', 'NAME'),
    'remove-peer': listFlag('peer that may no longer run it', 'NAME'),
    'serve-on': Flags.string({
      description: 'move the service to this standby',
      helpValue: 'PEER',
    }),
    enable: Flags.boolean({
      description: 'start the service, or repeat a failed start at once',
      exclusive: ['disable'],
    }),
    disable: Flags.boolean({ description: 'stop the service', exclusive: ['serve-on'] }),
    probe: probeFlag,
    'no-probe': Flags.boolean({ description: 'watch only its processes', exclusive: ['probe'] }),
    unsupervised: Flags.string({
      description: 'do not restart the service for this long, at most 7d',
      helpValue: 'DURATION',
    }),
    supervised: Flags.boolean({
      description: 'end that early, and wait until the service runs',
      exclusive: ['unsupervised'],
    }),
    'reuse-name': Flags.boolean({
      description: 'enable an NBD service although its volume has changed since it was disabled',
      dependsOn: ['enable'],
    }),
    force: Flags.boolean({ description: 'remove even its only working peer' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ServiceSet)
    this.reportChange()
    const change = {
      add_peers: flags['add-peer'] ?? [],
      remove_peers: flags['remove-peer'] ?? [],
      serve_on: flags['serve-on'] ?? null,
      enabled: flags.enable || flags.disable ? flags.enable === true : null,
    }
    const probe = flags['no-probe'] ? null : flags.probe
    let unsupervised_ms = flags.supervised ? 0 : undefined
    if (flags.unsupervised !== undefined)
      unsupervised_ms = parsePositiveDuration(flags.unsupervised)
    const keepsPlacement = Object.values(change)
      .flat()
      .every(value => value === null)
    if (keepsPlacement && probe === undefined && unsupervised_ms === undefined)
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal service set --help' })
    const body = {
      ...change,
      probe,
      unsupervised_ms,
      force: flags.force === true,
      reuse_name: flags['reuse-name'],
    }
    const service = await this.client(flags).call('service.set', { params: args, body })
    this.print(flags.json, service, () => formatService(service))
  }
}
