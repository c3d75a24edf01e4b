package pr

import (
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// These constants define the placeholder registration that holds a reservation after Revoke. No
// initiator logs in through target port 0, so the registration grants no access. The key is
// "ROLLBACK" in ASCII.
const (
	placeholderName        = "iqn.2026-11.io.blockhouse:rollback"
	PlaceholderKey  uint64 = 0x524f4c4c4241434b
)

// Revoke removes every registration from a state that is being rolled back, because the discarded
// history may have preempted it (SAFETY §6.17). A reservation is kept with the same type and is
// held by a placeholder, because without a reservation every host could write. A host regains
// access by registering again or, for the exclusive types, by preempting PlaceholderKey.
func (m *Machine) Revoke(index uint64) {
	for _, v := range m.s.Volumes {
		if len(v.Registrations) == 0 {
			continue
		}
		v.Registrations = nil
		if v.Type != 0 {
			nexus := pr.Nexus{ID: scsi.TransportID{Name: placeholderName}}
			v.Registrations = []pr.Registration{{Nexus: nexus, Key: PlaceholderKey}}
			if v.Holder != nil {
				v.Holder = &nexus
			}
		}
		v.Generation++
		v.Seq++
		v.Changed = index
	}
}
