package targets

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// applyReserve commits a worker's request about the reservations of a volume to the Raft log. The
// state machine decides whether the request takes effect. The worker reads the outcome from its own
// copy of the state.
func (ex *exports) applyReserve(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.ReserveRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	var cmd fsm.Command = fsmpr.Barrier{Node: from, Worker: q.Worker, Seq: q.Seq, Volume: b.Volume, Epoch: b.Epoch}
	if q.Kind == ipc.ReserveChange {
		if b.Request == nil {
			return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: the reservation request is missing", q.Kind)
		}
		cmd = fsmpr.Change{Node: from, Worker: q.Worker, Seq: q.Seq, Volume: b.Volume, Epoch: b.Epoch,
			Request: *b.Request, LegacySeq: b.LegacySeq}
	}
	res, err := ex.Apply(ctx, cmd)
	d, err := httpapi.Value[fsmpr.Done](res, err)
	if err != nil {
		return 0, err
	}
	mutation.Crash(mutation.ReserveDecided)
	if d.Changed && d.Index == res.Index { // not a retry of a request that was already applied
		if b.Request.Kind == pr.KindModes {
			ex.modesEvent(b, d)
		} else {
			ex.reservationEvent(b, d)
		}
	}
	return res.Index, nil
}

var reserveActions = map[int]string{
	scsi.SARegister: "register", scsi.SARegisterAndIgnoreKey: "register", scsi.SAReserve: "reserve",
	scsi.SARelease: "release", scsi.SAClear: "clear",
	scsi.SAPreempt: "preempt", scsi.SAPreemptAndAbort: "preempt-and-abort", scsi.SARegisterAndMove: "register-and-move",
}

func reserveAction(q *pr.Request) string {
	switch q.Kind {
	case pr.KindOut:
		if p := q.Param; reserveActions[q.SA] == "register" && p != nil && p.NewKey == 0 {
			return "unregister"
		}
		return reserveActions[q.SA]
	case pr.KindReserve:
		return "reserve-6"
	case pr.KindRelease:
		return "release-6"
	case pr.KindNexusLoss:
		return "nexus-loss"
	case pr.KindReset:
		return "reset"
	case pr.KindPurge:
		return "purge"
	}
	return fmt.Sprintf("kind %d", q.Kind)
}

func (ex *exports) reservationEvent(b ipc.ReserveRequest, d fsmpr.Done) {
	var v storage.Volume
	var r fsmpr.Volume
	ex.Cluster().Read(func(w machines.View) {
		v, _ = w.Storage.Volume(b.Volume)
		r, _ = w.PR.Volume(b.Volume)
	})
	who := b.Request.Nexus.ID.String()
	if b.Request.Kind == pr.KindPurge {
		who = strings.Join(b.Request.Names, ", ")
	}
	action := reserveAction(b.Request)
	ex.Event("reservation.changed", fmt.Sprintf("SCSI reservation of volume %s changed: %s by %s", v.Name, action, who),
		map[string]any{
			"volume": v.Name, "uuid": b.Volume, "action": action, "initiator": who, "generation": r.Generation,
			"registrations": len(r.Registrations), "index": d.Index})
	ex.Log.Info("reservation changed", zap.String("volume", v.Name), zap.String("action", action),
		zap.String("initiator", who), zap.Uint64("index", d.Index))
}

func (ex *exports) modesEvent(b ipc.ReserveRequest, d fsmpr.Done) {
	var v storage.Volume
	ex.Cluster().Read(func(w machines.View) { v, _ = w.Storage.Volume(b.Volume) })
	who := b.Request.Nexus.ID.String()
	pages := make([]string, len(b.Request.Modes))
	for i, p := range b.Request.Modes {
		pages[i] = fmt.Sprintf("%02x/%02x:%x", p.Page, p.Subpage, p.Body)
	}
	ex.Event("modes.changed", fmt.Sprintf("SCSI mode pages of volume %s were changed by %s", v.Name, who), map[string]any{
		"volume": v.Name, "uuid": b.Volume, "initiator": who, "pages": pages, "index": d.Index})
	ex.Log.Info("mode pages changed", zap.String("volume", v.Name), zap.String("initiator", who),
		zap.Strings("pages", pages), zap.Uint64("index", d.Index))
}

// reservationRoutes registers the handlers for SCSI reservations.
func (ex *exports) reservationRoutes(mux *httpapi.Router) {
	feature.ReadList(ex.View, mux, api.RouteListReservations, "ReservationList", status.Reservations)
}
