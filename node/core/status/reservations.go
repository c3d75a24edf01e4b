package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Reservations returns the SCSI reservations of the volumes that have any, sorted by volume name.
func Reservations(p View) []api.Reservation {
	out := []api.Reservation{}
	for id, r := range p.Reserved.Volumes {
		v := p.Storage.Volumes[id]
		if v == nil || r.Empty() {
			continue
		}
		x := api.Reservation{Volume: v.Name, UUID: id, Generation: r.Generation, APTPL: r.APTPL,
			Registrations: []api.Registration{}}
		if r.Type != 0 {
			x.Type = r.Type.String()
		}
		if r.Legacy != nil {
			x.ReservedBy = r.Legacy.ID.String()
		}
		for _, g := range r.Registrations {
			x.Registrations = append(x.Registrations, api.Registration{Initiator: g.ID.Name, Port: g.ID.String(),
				TargetPort: int(g.Port), AllPorts: g.AllPorts, Key: fmt.Sprintf("0x%016x", g.Key), Holder: r.Holds(g.Nexus)})
			if r.Holder != nil && r.Holds(g.Nexus) {
				x.Holder = g.ID.String()
			}
		}
		if r.Type.AllRegistrants() {
			x.Holder = "all registrants"
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b api.Reservation) int { return strings.Compare(a.Volume, b.Volume) })
	return out
}
