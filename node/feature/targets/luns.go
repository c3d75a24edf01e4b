package targets

import (
	"context"
	"fmt"
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (ex *exports) lunDelete(ctx context.Context, _ api.Principal, req api.OfLUN[api.None]) (api.Done, error) {
	iqn, err := ex.catalog.TargetIQN(req.IQN)
	if err != nil {
		return api.Done{}, err
	}
	n, err := strconv.Atoi(req.Number)
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "", "invalid LUN number %q: must be an integer", req.Number)
	}
	res, err := ex.Apply(ctx, storage.LunDelete{Target: iqn, Number: n})
	return ex.Settled(ctx, res, err, fmt.Sprintf("LUN %d of target %s was deleted; its volume was kept", n, iqn))
}

func (ex *exports) lunSet(ctx context.Context, _ api.Principal, req api.OfLUN[api.LUNSet]) (api.LUN, error) {
	q := req.Body
	iqn, err := ex.catalog.TargetIQN(req.IQN)
	if err != nil {
		return api.LUN{}, err
	}
	n, err := strconv.Atoi(req.Number)
	if err != nil {
		return api.LUN{}, api.Errorf(api.CodeUsage, "", "invalid LUN number %q: must be an integer", req.Number)
	}
	res, err := ex.Apply(ctx,
		storage.LunSet{Target: iqn, Number: n, ReadOnly: q.ReadOnly, Removable: q.Removable, NoCache: q.NoCache})
	if err != nil {
		return api.LUN{}, err
	}
	unconfirmed := ex.Settle(ctx, res.Index)
	shown, err := status.LUN(ex.View(ctx), iqn, n)
	if l, ok := res.Value.(storage.LUN); ok && q.ReadOnly != nil {
		shown.Warning = advice.JoinWarnings(ex.catalog.SecondWriterWarning(l), unconfirmed)
	}
	return shown, err
}
