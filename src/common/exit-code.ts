// The exit codes shared by all commands, and their descriptions for the manual pages.

/** Exit codes by name. Scripts depend on the numbers. */
export const exitCode = {
  ok: 0,
  failed: 1,
  usage: 2,
  notFound: 3,
  denied: 4,
  conflict: 5,
  wouldLose: 6,
  unreachable: 7,
  timeout: 8,
  degraded: 10,
  interrupted: 130,
} as const

/** One of the numbers in `exitCode`. */
export type ExitCode = (typeof exitCode)[keyof typeof exitCode]

/** The text of the EXIT STATUS section of every manual page. */
export const exitCodeMeanings: Record<ExitCode, string> = {
  0: 'Success.',
  1: 'The operation failed.',
  2: 'Invalid usage, missing confirmation, or cancelled by the user.',
  3: 'The object was not found.',
  4: 'Permission denied.',
  5: 'The operation conflicts with the current state.',
  6: 'The operation was refused because data or redundancy would be lost.',
  7: 'The daemon or a majority of voters is unreachable.',
  8: 'The command timed out; the operation continues in the background.',
  10: 'The cluster is degraded, or differs from the file that was checked.',
  130: 'Interrupted by Ctrl-C.',
}
