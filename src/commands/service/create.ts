import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatService } from '../../cli/format/shares.ts'
import { accessFlags, listFlag } from '../../cli/parse/iscsi-flags.ts'
import { probeFlag } from '../../cli/parse/share-flags.ts'
import { createOnce, ifAbsentFlag } from '../../cli/repeatable.ts'
import { ShoalError } from '../../common/errors.ts'
import { isSame, notKept } from '../../common/if-absent.ts'

const exactlyOne = ['unit', 'domain', 'nbd']

export default class ServiceCreate extends ShoalCommand {
  static override summary = 'Keep systemd units, a libvirt domain or an NBD export running'
  static override description =
    'One peer at a time attaches the volumes, mounts them, takes the address and starts the ' +
    'service. If that peer fails or is drained, another one does. A blank volume with a mount ' +
    'point needs --mkfs. The command returns once the service runs.\n\n' +
    'A peer starts only what its root has listed in /etc/shoal/services.allow, in a line such as ' +
    '"unit NAME... DIR...", which shoal service allow adds, or "domain NAME". The units or the domain must be defined on every peer. ' +
    'From then on, systemd refuses to start those units on a standby, and likewise any unit that only ' +
    'they depend on.\n\n' +
    'A service that stops or fails its probe is restarted. After the third failure in five minutes, it moves.'
  static override examples = [
    '<%= config.bin %> service create db --unit postgresql@15-main.service --volume db:/var/lib/postgresql --address 10.0.0.50/24 --probe 5432',
    '<%= config.bin %> service create vm0 --domain vm0 --volume vm0',
    '<%= config.bin %> service create img --nbd --volume img --address 10.0.0.51/24 --host kvm1',
  ]
  static override args = { name: Args.string({ required: true, description: 'service name' }) }
  static override flags = {
    ...ifAbsentFlag,
    unit: Flags.string({
      description: 'systemd unit to run',
      helpValue: 'NAME',
      multiple: true,
      multipleNonGreedy: true,
      delimiter: ',',
      exactlyOne,
    }),
    domain: Flags.string({ description: 'libvirt domain to run', helpValue: 'NAME', exactlyOne }),
    nbd: Flags.boolean({ description: 'export the volume over NBD with TLS', exactlyOne }),
    volume: listFlag('volume to mount at DIR, or else to attach in /dev/shoal', 'NAME[:DIR]'),
    mkfs: Flags.option({
      description: 'file system to create if a volume holds no data, and its mount point no files',
      options: ['ext4', 'xfs'] as const,
    })(),
    address: listFlag(
      "unused IP address in a network of the peers, with that network's prefix length",
      'ADDRESS/BITS',
    ),
    probe: probeFlag,
    ...accessFlags,
    'reuse-name': Flags.boolean({
      description:
        'use the address although clients of an earlier export may still reconnect to it',
    }),
    peer: listFlag('peer that may run the service (default: three are chosen)', 'NAME'),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ServiceCreate)
    const { name } = args
    const { peer: peers = [], volume: volumes, ...server } = flags
    const [unit, ...extra_units] = flags.unit ?? []
    const [address = null, ...extra_addresses] = flags.address ?? []
    if (!volumes)
      throw new ShoalError('usage', 'a service needs a volume', { next: 'add --volume NAME[:DIR]' })
    const api = this.client(server)
    const program = unit === undefined ? 'domain' : 'unit'
    const body: Body<'service.create'> = {
      kind: flags.nbd ? 'nbd' : program,
      target: unit ?? flags.domain ?? null,
      extra_units,
      volumes,
      address,
      extra_addresses,
      probe: flags.probe,
      hosts: flags.host ?? [],
      read_only_hosts: flags['read-only-host'] ?? [],
      name,
      peers,
      mkfs: flags.mkfs,
      reuse_name: flags['reuse-name'],
    }
    const service = await createOnce(flags, {
      what: `service ${name}`,
      find: async () => (await api.call('service.list')).find(one => one.name === name),
      request: body,
      rules: own => ({
        target: body.target === null || body.target === own.target,
        peers:
          peers.length === 0 ||
          isSame(
            peers,
            own.peers.map(one => one.name),
          ),
        // It applies only to a blank volume.
        mkfs: notKept,
        reuse_name: notKept,
        enabled: notKept,
      }),
      create: () =>
        api.call('service.create', { body }).catch(thrown => {
          if (!(thrown instanceof ShoalError && thrown.data?.is_starting)) throw thrown
          return this.#followStart(api, name, thrown.data.task as string | undefined)
        }),
    })
    this.print(flags.json, service, () => formatService(service))
    if (service.peers.length === 1)
      this.note(
        `the service has one peer, and fails with it; next: shoal service set ${name} --add-peer NAME`,
      )
  }

  /** Returns the service once it is served. It is deleted if it fails to start on all of its peers. */
  async #followStart(api: ApiClient, name: string, task: string | undefined) {
    this.note(`service ${name} is still starting; if you interrupt this command, it keeps trying`)
    const params = { name }
    await followTask(api, task, text => this.note(text)).catch(async thrown => {
      const hasFailed = thrown instanceof ShoalError && thrown.data?.task !== undefined
      if (hasFailed) await api.call('service.delete', { params })
      throw thrown
    })
    return api.call('service.show', { params })
  }
}
