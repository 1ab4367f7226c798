// Imports an image for a caller that has a token, but no access to a peer's sockets, such as OpenNebula's
// driver. Only a stream can travel over the API, and the addon reads that from standard input.
import { open } from 'node:fs/promises'
import { ShoalError } from '../../common/errors.ts'
import type { Image } from '../../images/image.ts'
import { runOrThrow, start } from '../../images/programs.ts'

/**
 * Creates a volume with `shoal volume import`, which finds the server and the token in the environment. An
 * image that is not raw is first converted into the sparse file `scratch`, which the caller deletes.
 * @throws ShoalError `io`.
 */
export async function importOverApi(
  image: Image,
  scratch: string,
  volume: string,
  policy: string | null,
): Promise<void> {
  if (image.rawPath === null)
    await runOrThrow('qemu-img', 'convert', '-f', image.format, '-O', 'raw', image.name, scratch)
  await using input = await open(image.rawPath ?? scratch)
  const flags = [
    '--format',
    'raw',
    '--size',
    `${image.size}`,
    ...(policy ? ['--policy', policy] : []),
  ]
  const program = start(['shoal', 'volume', 'import', volume, '-', ...flags], input.fd)
  program.output.resume()
  const { status, errors } = await program.exit
  if (status !== 0)
    throw new ShoalError('io', `the import of ${volume} has failed`, { why: errors })
}
