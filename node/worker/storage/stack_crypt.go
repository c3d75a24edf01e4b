package storage

import "github.com/blockhouse-san/blockhouse/block"

// plaintextView returns the view that hosts have of raw, a device of the snapshot layer in stack. No
// layer above the snapshots transforms the data.
func plaintextView(_, raw block.Device) block.Device { return raw }
