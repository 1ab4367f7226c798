import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatService } from '../../cli/format/shares.ts'
import { listFlag } from '../../cli/parse/iscsi-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ServiceSet extends ShoalCommand {
  static override summary = 'Move, stop or start a service, or change its peers'
  static override description =
    'A move stops the service in an orderly way, and starts it on the other peer. A disabled ' +
    'service keeps its settings, and detaches its volumes, for example for a rollback.'
  static override examples = [
    '<%= config.bin %> service set db --serve-on p2',
    '<%= config.bin %> service set db --disable',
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
      description: 'start the service, also after its start has failed',
      exclusive: ['disable'],
    }),
    disable: Flags.boolean({ description: 'stop the service', exclusive: ['serve-on'] }),
    'reuse-name': Flags.boolean({
      description: 'enable an NBD service although its volume has changed since it was disabled',
      dependsOn: ['enable'],
    }),
    force: Flags.boolean({ description: 'remove even its only working peer' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ServiceSet)
    await this.observe(async () => {
      const { state, serving_peer, peers } = await this.client(flags).call('service.show', {
        params: args,
      })
      return { enabled: state !== 'disabled', serving_peer, peers: peers.map(one => one.name) }
    })
    const change = {
      add_peers: flags['add-peer'] ?? [],
      remove_peers: flags['remove-peer'] ?? [],
      serve_on: flags['serve-on'] ?? null,
      enabled: flags.enable || flags.disable ? flags.enable === true : null,
    }
    const values = Object.values(change).flat()
    if (values.every(value => value === null))
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal service set --help' })
    const body = { ...change, force: flags.force === true, reuse_name: flags['reuse-name'] }
    const service = await this.client(flags).call('service.set', { params: args, body })
    this.print(flags.json, service, () => formatService(service))
  }
}
