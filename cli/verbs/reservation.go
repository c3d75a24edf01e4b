package verbs

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// writeReservation prints the reservation holder and the registered initiators, for lun show.
func writeReservation(w io.Writer, r *api.Reservation) {
	switch {
	case r.ReservedBy != "":
		fmt.Fprintf(w, "\nreserved (RESERVE) by %s\n", clean(r.ReservedBy))
	case r.Type != "":
		fmt.Fprintf(w, "\nreserved (%s) by %s\n", clean(r.Type), clean(r.Holder))
	default:
		fmt.Fprintf(w, "\nnot reserved\n")
	}
	for _, g := range r.Registrations {
		port := fmt.Sprintf("port %d", g.TargetPort)
		if g.AllPorts {
			port = "every port"
		}
		fmt.Fprintf(w, "  registered: %s through %s, key %s\n", clean(g.Port), port, clean(g.Key))
	}
}

func (a *app) reservationCmd() *cobra.Command {
	each := func(r api.Reservation, f func(api.Registration) string) string {
		var out []string
		for _, g := range r.Registrations {
			if s := f(g); !slices.Contains(out, s) {
				out = append(out, s)
			}
		}
		return join(out)
	}
	v := view[api.Reservation]{
		kind: "Reservation",
		name: func(r api.Reservation) string { return r.Volume },
		cols: []col[api.Reservation]{
			{head: "VOLUME", cell: func(r api.Reservation) string { return r.Volume }},
			{head: "TYPE", cell: func(r api.Reservation) string {
				if r.ReservedBy != "" {
					return "RESERVE"
				}
				return dash(r.Type)
			}},
			{head: "HOLDER", cell: func(r api.Reservation) string {
				if r.ReservedBy != "" {
					return r.ReservedBy
				}
				return dash(r.Holder)
			}},
			{head: "REGISTERED", cell: func(r api.Reservation) string {
				return each(r, func(g api.Registration) string {
					return g.Initiator
				})
			}},
			{head: "KEYS", wide: true, cell: func(r api.Reservation) string {
				return each(r, func(g api.Registration) string {
					return g.Key
				})
			}},
			{head: "GENERATION", wide: true, right: true, cell: func(r api.Reservation) string {
				return strconv.FormatUint(uint64(r.Generation), 10)
			}},
		},
	}
	list := a.listVerb("list", "List the SCSI registrations and reservations of each volume",
		func(ctx context.Context, _ []string) error {
			l, err := getList(ctx, a, api.RouteListReservations)
			if err != nil {
				return err
			}
			return printList(a, l, v)
		})
	list.Long = `List the SCSI reservations of each volume. The command shows the registered
initiators, the holder and type of a persistent reservation, and the holder of a
RESERVE. Reservations are stored in the cluster state, so they survive restarts
and are the same on every node.`
	return a.group(&cobra.Command{Use: "reservation", Short: "Show the SCSI reservations of volumes"}, list)
}
