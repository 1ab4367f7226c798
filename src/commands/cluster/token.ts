import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { grantFlags, parseGrantFlags } from '../../cli/parse/grant-flags.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { type Column, renderTable } from '../../common/text/table.ts'

const columns: Column<Reply<'cluster.list_tokens'>[number]>[] = [
  { header: 'id', value: row => row.id },
  { header: 'state', value: row => row.state },
  { header: 'expires', value: row => row.expires_at },
  { header: 'used by', value: row => row.peers.join() || '-' },
  { header: 'left', value: row => String(row.count - row.peers.length), align: 'right' },
]

const ttlMsMin = 1_000
const ttlMsMax = 86_400_000

export default class ClusterToken extends ShoalCommand {
  static override summary = 'Create, list or revoke tokens that let peers join'
  static override description =
    'Prints a token for `shoal cluster join` on the new peer. The token can be used once, or --count times, ' +
    'until it expires or is revoked. It also lets the new peer authenticate the cluster.\n\n' +
    'With --restricted, the new peer is a client that can use only the projects and volumes ' +
    'that it is granted, and receives no keys. Any other peer is trusted with the whole cluster.'
  static override examples = [
    '<%= config.bin %> cluster token --ttl 10m',
    '<%= config.bin %> cluster token --count 20 --ttl 4h',
    '<%= config.bin %> cluster token --replace p3',
    '<%= config.bin %> cluster token --restricted --project web',
    '<%= config.bin %> cluster token --list',
    '<%= config.bin %> cluster token --revoke 3fa85f645717',
  ]
  static override flags = {
    ...ifExistsFlag,
    ttl: Flags.string({
      description: 'lifetime of the token',
      default: defaults.tokenLifetime,
      helpValue: 'DURATION',
    }),
    count: Flags.integer({
      description: 'the number of peers that the token admits',
      helpValue: 'NUMBER',
      min: 1,
      exclusive: ['list', 'revoke', 'replace'],
    }),
    replace: Flags.string({
      description: 'let a reinstalled machine keep this name; its old record becomes NAME.lost',
      helpValue: 'PEER',
      exclusive: ['list', 'revoke'],
    }),
    restricted: Flags.boolean({
      description: 'admit a restricted client',
      exclusive: ['list', 'revoke'],
    }),
    ...grantFlags,
    list: Flags.boolean({ description: 'list the join tokens instead', exclusive: ['revoke'] }),
    revoke: Flags.string({ description: 'revoke this join token instead', helpValue: 'ID' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterToken)
    if (flags.list) {
      const tokens = await this.client(flags).call('cluster.list_tokens')
      return this.print(flags.json, tokens, () => renderTable(tokens, columns))
    }
    const id = flags.revoke
    if (id !== undefined) {
      await this.client(flags).call('cluster.revoke_token', { params: { id } })
      return this.print(
        flags.json,
        { revoked: id, changed: true },
        () => `revoked join token ${id}`,
      )
    }
    const ttl_ms = parseDuration(flags.ttl)
    if (ttl_ms < ttlMsMin || ttl_ms > ttlMsMax) {
      throw new ShoalError('usage', `invalid token lifetime ${flags.ttl}`, {
        next: 'choose a duration from 1s to 24h',
      })
    }
    const names = parseGrantFlags(flags, { text: '--restricted', isGiven: flags.restricted })
    const body = {
      ttl_ms,
      count: flags.count,
      ...(names && { restricted: { ...names, read_only: flags['read-only'] === true } }),
      ...(flags.replace !== undefined && { replace: flags.replace }),
    }
    const created = await this.client(flags).call('cluster.token', { body })
    this.print(flags.json, { ...created, changed: true }, () => created.token)
    if (created.warning) this.note(`warning: ${created.warning}`)
    if (flags.json) return
    this.note(`the ID of this token is ${created.id}`)
    this.note(
      `next: before ${created.expires_at}, run shoal cluster join on the new peer and enter the token`,
    )
    if (!created.replaced) return
    const old = await this.client(flags).call('peer.show', { params: { name: created.replaced } })
    if (old.grants && !names) this.note('it admits a restricted client with the same grants')
    if (!old.grants)
      this.note(
        `then add each of its disks there: shoal disk add PATH --existing --confirm ${created.replaced}`,
      )
    this.note(`finally: shoal peer remove ${created.replaced}`)
  }
}
