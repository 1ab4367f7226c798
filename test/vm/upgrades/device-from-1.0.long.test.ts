// Upgrades release 1.0 under a mounted ublk device.
import { testDeviceUpgrade } from './device.ts'

testDeviceUpgrade('1.0')
