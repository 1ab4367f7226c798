// Imports a URL or an uploaded file by a task of the cluster, and waits for that task.

import { open } from 'node:fs/promises'
import { basename, resolve } from 'node:path'
import type { ApiClient } from '../../api/client.ts'
import type { Contract } from '../../api/contract.ts'
import { ShoalError } from '../../common/errors.ts'
import { readTextFile } from '../../common/os/bounded-input.ts'
import { proxyFor } from '../../common/os/proxy.ts'
import { isAddress } from '../../images/layers.ts'
import { SourceGuard } from '../../images/source-guard.ts'
import { checkUrl, isUrl } from '../../images/staging.ts'
import { followTask } from '../follow-task.ts'

type Options = Omit<Contract['import.download']['body'], 'url'>

/** The result of the task. */
interface Imported {
  format: string
  verified: boolean
  resumed: boolean
  omitted: string[]
  warnings: string[]
}

/** Imports the URL or the local file `source`. `note` is as for `followTask`. */
export async function importByDaemon(
  api: ApiClient,
  source: string,
  options: Options,
  note: ((text: string) => void) | null,
): Promise<Imported> {
  const { task } = await (isUrl(source) ? download : upload)(api, source, options)
  return (await followTask(api, task, note)).result as unknown as Imported
}

async function download(api: ApiClient, url: string, options: Options) {
  checkUrl(url)
  const { CURL_CA_BUNDLE, TMPDIR } = process.env
  // The proxy and the directories of another machine mean nothing to the peer.
  const local = api.isLocal && {
    proxy: proxyFor(url),
    temp_dir: TMPDIR ? resolve(TMPDIR) : undefined,
  }
  const ca = CURL_CA_BUNDLE ? readTextFile(CURL_CA_BUNDLE, 'key') : undefined
  return api.call('import.download', { body: { ...options, ...local, url, ca } })
}

async function upload(api: ApiClient, path: string, { policy, ...options }: Options) {
  if (isAddress(path) || api.url === null) {
    throw new ShoalError('usage', 'this source cannot be sent to another peer', {
      next: 'run the command on a peer; or name a file, and the peer with --server https://HOST:PORT',
    })
  }
  // The daemon closes the connection of an invalid token, which would hide its error from an upload.
  await api.call('token.whoami')
  await using file = await open(path)
  const guard = new SourceGuard()
  try {
    if (!options.force) await guard.add([path])
    const query = { ...options, policy: policy ?? undefined, file_name: basename(path) }
    // A failure of the stream aborts the request, so no task starts for a file that has changed.
    const content = async function* () {
      yield* file.createReadStream({ autoClose: false, highWaterMark: 2 ** 20 })
      await guard.refuseChanged()
    }
    return await api.call('import.upload', { query, file: content() })
  } finally {
    await guard.release()
  }
}
