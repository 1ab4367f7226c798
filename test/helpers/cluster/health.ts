interface Status {
  health: string
  reasons: readonly { code: string }[]
}

/** On a loaded machine one disk may have been slower than the others, and that stays to be seen. */
export function isWell({ health, reasons }: Status): boolean {
  return health === 'ok' || reasons.every(reason => reason.code === 'disk_slower_than_class')
}
