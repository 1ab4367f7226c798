// The flags that `shoal mount` and `shoal lxc-hook` share, and their conversion to a request.
import { Flags } from '@oclif/core'
import { type FileSystemType, fileSystemTypes } from '../../filesystems/file-systems.ts'
import type { MountRequest } from '../../filesystems/volume-mounter.ts'
import { parseNames } from './lists.ts'

/** The flags that select the file system and its options. */
export const mountFlags = {
  mkfs: Flags.string({
    description: 'create this file system if the volume holds no data',
    options: fileSystemTypes,
  }),
  options: Flags.string({
    char: 'o',
    description: 'comma-separated mount options, such as ro or noatime,discard',
    helpValue: 'OPTIONS',
  }),
  'if-id': Flags.integer({
    description: 'fail unless the volume or the snapshot has this ID',
    helpValue: 'ID',
    min: 1,
  }),
}

/** Builds a request without takeover from the parsed arguments and `mountFlags`. */
export function mountRequest(
  { volume, dir }: { volume: string; dir: string },
  flags: { mkfs?: string | undefined; options?: string | undefined; 'if-id'?: number | undefined },
): MountRequest {
  const mkfs = (flags.mkfs ?? null) as FileSystemType | null
  const options = parseNames(flags.options ?? '')
  return { volume, id: flags['if-id'], dir, mkfs, options, takeover: false }
}
