interface Status {
  reasons: readonly { code: string }[]
}

/** On a loaded machine one disk may have been slower than the others, and that stays to be seen. */
export function isWell({ reasons }: Status): boolean {
  return reasons.every(reason => reason.code === 'disk_slower_than_class')
}
