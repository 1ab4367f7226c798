import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followMirror } from '../../cli/follow-task.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit } from '../../cli/parse/site-flags.ts'
import { createOnce, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { hasRemotePolicy } from '../../common/if-absent.ts'

export default class MirrorCreate extends ShoalCommand {
  static override summary = 'Mirror volumes to another cluster'
  static override description =
    'At each interval, the cluster takes a snapshot of all the volumes at one instant, and ' +
    'sends what has changed. The other cluster creates the volumes, and shows each recovery ' +
    'point only when all of it has arrived. A transfer resumes after any failure. The other ' +
    'cluster decides how long it keeps the points.'
  static override examples = [
    '<%= config.bin %> mirror create shop db0 db0-log --to site-b --every 5m --limit 100MiB',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'mirror name' }),
    volume: Args.string({ required: true, multiple: true, description: 'one or more volumes' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    decrypt: decryptFlag,
    to: Flags.string({ required: true, description: 'name of the remote', helpValue: 'REMOTE' }),
    every: Flags.string({
      default: '5m',
      description: 'interval between recovery points',
      helpValue: 'DURATION',
    }),
    limit: limitFlag,
    'remote-policy': Flags.string({
      description: 'policy of the copies, at the remote (default: the policy named default)',
      helpValue: 'NAME',
    }),
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the first copy is complete',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorCreate)
    const api = this.client(flags)
    const { name } = args
    const body: Body<'mirror.create'> = {
      name,
      volumes: args.volume,
      remote: flags.to,
      every_ms: parsePositiveDuration(flags.every),
      decrypt: flags.decrypt,
      limit: parseLimit(flags.limit),
      policy: flags['remote-policy'] ?? null,
    }
    const { changed, ...created } = await createOnce(flags, {
      what: `mirror ${name}`,
      find: () => named(api.call('mirror.list'), name),
      request: body,
      rules: own => ({
        policy: hasRemotePolicy(own, body.policy),
        decrypt: !body.decrypt || own.decrypt,
      }),
      create: () => api.call('mirror.create', { body }),
    })
    const mirror = flags.wait
      ? await followMirror(api, name, flags.json, one => one.last_point !== null)
      : created
    this.print(
      flags.json,
      { ...mirror, changed },
      () => `${changed ? 'created' : 'found'} mirror ${name}`,
    )
    if (changed && !flags.wait && !flags.json)
      this.note(`the first copy has started: shoal mirror list ${name}`)
  }
}
