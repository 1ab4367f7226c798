import { Args } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatHost, secretAdvice } from '../../cli/format/iscsi.ts'
import { certificateFlags, hasCertificates, withCertificates } from '../../cli/host-certificates.ts'
import { hostFlags, hostSettings } from '../../cli/parse/iscsi-flags.ts'
import { createOnce, hiddenRules, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import { isOutputEmptied, secretMissingError } from '../../cli/secret-output.ts'
import { isSame } from '../../common/if-absent.ts'
import { canonicalInitiator, withPrefixLength } from '../../common/initiators.ts'

export default class HostCreate extends ShoalCommand {
  static override summary = 'Add a host that may use exports over the network'
  static override description =
    'A host is a machine with one or more initiator names. It can use only the exports that list ' +
    'it. Any machine can claim any initiator name, so the host gets a secret, unless you give ' +
    "--network or --no-chap. The CHAP user is the host's name, and the secrets are printed only once.\n\n" +
    'For NBD with TLS, a host needs a certificate instead. --tls-dir writes the files that QEMU ' +
    'and libnbd read; copy that directory to the host.'
  static override examples = [
    '<%= config.bin %> host create esx1 --initiator iqn.1998-01.com.vmware:esx1',
    '<%= config.bin %> host create db1 --initiator iqn.2004-10.com.example:db1 --network 10.0.0.0/24',
    '<%= config.bin %> host create kvm1 --tls-dir kvm1-tls',
  ]
  static override args = { name: Args.string({ required: true, description: 'host name' }) }
  static override flags = { ...ifAbsentFlag, ...hostFlags, ...certificateFlags }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(HostCreate)
    const initiators = flags.initiator ?? null
    const body: Body<'host.create'> = {
      name: args.name,
      initiators,
      ...(await hostSettings(flags)),
    }
    const api = this.client(flags)
    const hidden = hiddenRules(() =>
      api.call('host.compare', { params: args, body: { secret: body.secret! } }),
    )
    const host = await createOnce(flags, {
      what: `host ${args.name}`,
      find: () => named(api.call('host.list'), args.name),
      request: body,
      rules: own => ({
        initiators: isSame(initiators?.map(canonicalInitiator) ?? [], own.initiators),
        networks: isSame(body.networks?.map(withPrefixLength) ?? [], own.networks),
        chap: (body.chap ?? own.chap) === own.chap,
        secret: body.secret === null || hidden('secret'),
        certificates: hasCertificates(own.certificates, flags),
        // They follow from the certificates.
        certificate_ends_ms: true,
      }),
      create: () =>
        withCertificates(api, args.name, flags, fields =>
          api.call('host.create', { body: { ...body, ...fields } }),
        ),
    })
    const isGenerated = host.chap === 'mutual' || (host.chap !== 'none' && body.secret === null)
    if (!host.changed && isGenerated && isOutputEmptied()) {
      const next = `pass a secret of your own with --secret-stdin; to replace it: shoal host set ${host.name} --chap`
      throw secretMissingError(`host ${host.name}`, next)
    }
    this.print(flags.json, host, () => formatHost(host, host.changed ? host.credentials : null))
    if (flags.json || !host.changed) return
    if (host.credentials) this.note(secretAdvice(host, host.credentials))
    this.note(`next: shoal export create VOLUME ${exportFlags(initiators)} --host ${host.name}`)
  }
}

/** Returns the flags of `export create` for the protocol that a host with these initiators uses. */
function exportFlags(initiators: string[] | null): string {
  if (!initiators) return '--nbd --listen ADDRESS'
  return initiators.every(name => name.startsWith('nqn.')) ? '--nvme' : '--iscsi'
}
