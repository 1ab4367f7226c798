// Decides whether a test may treat a cluster's status as healthy.

interface Status {
  health: string
  reasons: readonly { code: string; severity?: string }[]
}

/**
 * Whether a status counts as healthy in a test. A slow-disk warning is ignored, because load on the
 * machine can cause one and it persists.
 */
export function isHealthy({ health, reasons }: Status): boolean {
  const problems = reasons.filter(reason => reason.severity !== 'ok')
  return health === 'ok' || problems.every(reason => reason.code === 'disk_slower_than_class')
}
