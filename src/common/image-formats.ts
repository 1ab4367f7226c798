// The formats of disk images, for the import, the command line and the console.

/** The formats that can be imported, by QEMU's names. `vpc` is VHD. */
export const imageFormats = [
  'raw',
  'qcow2',
  'vmdk',
  'vhdx',
  'vpc',
  'vdi',
  'qcow',
  'qed',
  'parallels',
] as const
