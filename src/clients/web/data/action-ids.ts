// The list of the console's actions. The test of the dialogs must have a case for each of them, or it does
// not compile (docs/internals/console.md).

/** The actions on each kind of object. */
export const actionsByKind = {
  alert: ['add_smtp', 'add_webhook', 'end_silence', 'remove', 'silence', 'test'],
  backup: ['cancel', 'create', 'delete', 'restore', 'schedule', 'unschedule'],
  backup_target: ['add', 'remove'],
  disk: ['add', 'drain', 'remove', 'replace', 'scrub', 'undrain'],
  export: ['create', 'delete'],
  host: ['create', 'delete'],
  image: ['clone', 'upload'],
  iscsi: ['allow', 'create', 'revoke'],
  mirror: ['create', 'delete', 'demote', 'edit', 'pause', 'promote', 'resume', 'resync', 'sync'],
  nvme: ['allow', 'create', 'revoke'],
  peer: ['drain', 'end_maintenance', 'replace', 'start_maintenance', 'undrain'],
  policy: ['configure', 'create', 'delete', 'edit'],
  portal: ['set'],
  project: ['create', 'delete', 'edit', 'resume', 'suspend'],
  remote: ['add', 'remove'],
  schedule: ['add', 'edit', 'edit_own', 'remove', 'remove_named', 'resets'],
  service: [
    'add_peer',
    'disable',
    'enable',
    'move',
    'rehearse',
    'remove_peer',
    'supervise',
    'unsupervise',
  ],
  share: [
    'allow',
    'check',
    'create',
    'delete',
    'edit',
    'remove_user',
    'revoke',
    'set_user',
    'trim',
  ],
  snapshot: ['clone', 'create', 'delete', 'edit', 'rename', 'rollback'],
  task: ['cancel', 'pause', 'resume'],
  token: ['create', 'renew', 'revoke'],
  volume: [
    'attach',
    'change_policy',
    'clone',
    'configure',
    'create',
    'delete',
    'detach',
    'expiry',
    'flatten',
    'limit_snapshots',
    'protect',
    'purge',
    'rename',
    'reset',
    'resize',
    'restore',
    'scrub',
    'share',
    'unprotect',
    'unshare',
  ],
} as const

type Kinds = typeof actionsByKind

/** Identifies an action, as in `volume.create`. */
export type ActionId = { [Kind in keyof Kinds]: `${Kind}.${Kinds[Kind][number]}` }[keyof Kinds]
