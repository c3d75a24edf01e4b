// Package fsrecord declares the part of a managed filesystem's record that is used outside of
// node/feature/filesystems: by Apply, and by the recovery of a site. The package is pure.
package fsrecord

import (
	"encoding/json"
	"strconv"
)

// Setting is the key of the setting that maps the name of each managed filesystem to its record.
const Setting = "filesystems"

// Use holds the fields that decide in Apply whether a filesystem uses a volume.
type Use struct {
	Volume   string `json:"volume,omitempty"` // UUID; empty until the volume exists
	Removing bool   `json:"removing,omitempty"`
}

// Common holds all fields that several packages use.
type Common struct {
	Use
	Mount   string `json:"mount"`
	Options string `json:"options,omitempty"`
	// Hosts maps each host to the request that last told it to mount. A host mounts once for each
	// such request and each boot, so that an operator can unmount the filesystem.
	Hosts map[string]uint64 `json:"hosts"`
	// Existing is set if the volume has data, and must never be formatted.
	Existing bool `json:"existing,omitempty"`
	// Rollback is the last rollback of the volume that the record reflects, if Existing is set.
	Rollback uint64 `json:"rollback,omitempty"`
}

// ReplaceVolume returns the value of the setting in which the records of the volume old have the given Volume
// and Rollback, and are Existing. It reports whether there is such a record. Apply stores the result, so every
// version must return the same bytes. The function therefore keeps the fields that it does not know.
func ReplaceVolume(value, old, volume string, rollback uint64) (_ string, changed bool) {
	var all map[string]map[string]json.RawMessage
	if json.Unmarshal([]byte(value), &all) != nil {
		return "", false
	}
	for _, r := range all {
		if string(r["volume"]) == strconv.Quote(old) {
			r["volume"], r["existing"] = strconv.AppendQuote(nil, volume), []byte("true")
			r["rollback"], changed = strconv.AppendUint(nil, rollback, 10), true
		}
	}
	text, err := json.Marshal(all)
	return string(text), changed && err == nil
}
