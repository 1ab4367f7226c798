import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { Destination } from '../cli/import/destination.ts'
import { importOverApi } from '../cli/import/over-api.ts'
import { orEmpty } from '../cli/parse/empty-values.ts'
import { ShoalError } from '../common/errors.ts'
import { readStandardInput } from '../common/os/bounded-input.ts'
import type { Importer } from '../drivers/hypervisors/opennebula/datastore.ts'
import { inspectImage } from '../images/image.ts'

export default class OpennebulaDriver extends ShoalCommand {
  static override summary = 'Run a datastore or transfer script of OpenNebula (preview)'
  static override description =
    "The scripts in OpenNebula's directories datastore/shoal and tm/shoal call this command on the " +
    'front-end, with their own name, arguments and standard input. Images and disks become volumes, ' +
    'which are attached on the host of their machine and handed over during a live migration.'
  static override examples = [
    '<%= config.bin %> opennebula-driver tm delete host1:/var/lib/one/datastores/0/7/disk.0 7 100',
  ]
  static override strict = false
  static override args = {
    kind: Args.string({
      required: true,
      description: 'kind of driver',
      options: ['datastore', 'tm'],
    }),
    script: orEmpty(
      Args.string({
        required: true,
        description: 'name of the script, followed by its arguments',
      }),
    ),
  }
  static override flags = {
    'remotes-dir': Flags.string({
      description: "OpenNebula's directory of drivers",
      helpValue: 'PATH',
      default: '/var/lib/one/remotes',
    }),
    'peer-map': orEmpty(
      Flags.string({
        description:
          'peers of the hosts whose name, up to its first dot, is not that of their peer',
        helpValue: 'HOST=PEER,...',
      }),
    ),
  }

  protected override readonly acceptsOlderDaemon = true

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(OpennebulaDriver)
    const api = this.client(flags)
    // Imported lazily, so that other commands do not load the XML parser.
    if (args.kind === 'tm') {
      const { TransferScripts } = await import('../drivers/hypervisors/opennebula/transfer.ts')
      const scripts = new TransferScripts(api, parsePeerMap(flags['peer-map'] ?? ''))
      return scripts.run(args.script, argv.slice(2).map(String), () =>
        readStandardInput('document'),
      )
    }
    const { DatastoreScripts } = await import('../drivers/hypervisors/opennebula/datastore.ts')
    const { parseImageAction } = await import('../drivers/hypervisors/opennebula/documents.ts')
    const importer: Importer = async (file, format, volume, policy) => {
      // The file is a private copy, and OpenNebula's users have no way to pass --force or --format.
      const image = await inspectImage(file, { format, isForced: true, acceptsUnknown: true })
      if (!api.isLocal) return importOverApi(image, `${file}.raw`, volume, policy)
      const options = { verifies: true, showsProgress: false }
      const destination = new Destination(api, { volume, policy, block_size: 512 })
      await destination.importAtomically(image, null, options)
    }
    const action = parseImageAction(await readStandardInput('document'))
    const scripts = new DatastoreScripts(api, action, flags['remotes-dir'], importer)
    const output = await scripts.run(args.script)
    this.print(flags.json, { output }, () => output)
  }
}

function parsePeerMap(list: string): Map<string, string> {
  const pairs = list.split(',').filter(Boolean)
  const malformed = pairs.find(one => !/^[^=]+=[^=]+$/.test(one))
  if (malformed === undefined) return new Map(pairs.map(one => one.split('=') as [string, string]))
  throw new ShoalError('usage', `invalid entry "${malformed}" in --peer-map`, {
    next: 'use the form HOST=PEER',
  })
}
