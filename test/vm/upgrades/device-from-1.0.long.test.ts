// Upgrades release 1.0 under a mounted ublk device.
import { deviceUpgrade } from './device.ts'

deviceUpgrade('1.0').run()
