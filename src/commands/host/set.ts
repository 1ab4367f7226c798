import { isDeepStrictEqual } from 'node:util'
import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatHost, secretAdvice } from '../../cli/format/iscsi.ts'
import { certificateFlags, withCertificates } from '../../cli/host-certificates.ts'
import { hostFlags, hostSettings } from '../../cli/parse/iscsi-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class HostSet extends ShoalCommand {
  static override summary =
    'Change the initiators, networks, certificates or CHAP secrets of a host'
  static override description =
    '--initiator and --network replace the whole list, and so do --tls-dir and --certificate ' +
    'together. Sessions that the new settings do not ' +
    'admit are closed. New secrets therefore interrupt the I/O of the host until it has them.'
  static override examples = [
    '<%= config.bin %> host set esx1 --chap',
    '<%= config.bin %> host set db1 --network any --no-chap',
  ]
  static override args = { name: Args.string({ required: true, description: 'host name' }) }
  static override flags = {
    ...hostFlags,
    ...certificateFlags,
    restarted: Flags.boolean({
      description:
        'confirm that no client on the host still waits for an iSCSI or NBD export that it has lost',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(HostSet)
    const body = { initiators: flags.initiator ?? null, ...(await hostSettings(flags)) }
    const hasCertificates = flags['tls-dir'] !== undefined || flags.certificate !== undefined
    if (Object.values(body).every(value => value === null) && !hasCertificates && !flags.restarted)
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal host set --help' })
    const api = this.client(flags)
    const before = await api.call('host.show', { params: args })
    const host = await withCertificates(api, args.name, flags, fields =>
      api.call('host.set', {
        params: args,
        body: { ...body, ...fields, restarted: flags.restarted },
      }),
    )
    const { credentials, ...after } = host
    const changed = credentials !== null || !isDeepStrictEqual(before, after)
    this.print(flags.json, { ...host, changed }, () => formatHost(host, host.credentials))
    if (host.credentials && !flags.json) this.note(secretAdvice(host, host.credentials))
  }
}
