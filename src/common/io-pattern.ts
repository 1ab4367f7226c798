// The I/O patterns of `shoal bench`, shared by the command, the API and the volume service.

/** The supported patterns, named as in fio's `rw` option. */
export const patterns = ['randread', 'randwrite', 'read', 'write'] as const
/** One of `patterns`. */
export type Pattern = (typeof patterns)[number]

/** Returns true if the pattern overwrites the volume's data. */
export function isWriting(pattern: Pattern): boolean {
  return pattern.endsWith('write')
}
