// Upgrades release 1.1 under an NFS share, an SMB share and an NVMe export that are in use.
import { servicesUpgrade } from './services.ts'

servicesUpgrade('1.1').run()
