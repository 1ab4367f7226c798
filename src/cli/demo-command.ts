// The base class of the `shoal demo` commands. They operate on a demo directory instead of a single
// daemon, so they take --dir instead of --server.
import { resolve } from 'node:path'
import { Args, Flags } from '@oclif/core'
import { defaultDemoDir } from '../clients/demo/demo-file.ts'
import { controlDemoPeer, type PeerAction } from '../clients/demo/down.ts'
import { formatDemo } from '../clients/demo/view.ts'
import { jsonFlag, PrintingCommand } from './base-command.ts'

const dirFlag = Flags.string({
  description: 'demo directory (default: $XDG_STATE_HOME/shoal/demo)',
  helpValue: 'PATH',
})

/** The argument of the commands that operate on one demo peer. */
export const peerArgs = {
  peer: Args.string({ required: true, description: 'peer name, for example p2' }),
}

/** A command that operates on a local demo cluster. */
export abstract class DemoCommand extends PrintingCommand {
  static override baseFlags = { json: jsonFlag, dir: dirFlag }

  protected demoDir(flags: { dir?: string | undefined }): string {
    return resolve(flags.dir ?? defaultDemoDir(process.env))
  }

  /** Starts, stops or kills one peer, then prints the state of all peers. */
  protected async controlPeer(
    flags: { dir?: string | undefined; json: boolean },
    peer: string,
    action: PeerAction,
  ): Promise<void> {
    const view = await controlDemoPeer(this.demoDir(flags), peer, action)
    const { dir, peers } = view
    this.print(flags.json, { dir, peers }, () => formatDemo(view))
  }
}
