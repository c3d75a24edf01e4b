package history

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

const (
	// cellsTimeout limits a read of one node's files. A chart with a gap is more useful than a late
	// chart.
	cellsTimeout = 2 * time.Second
	// maxGapFillers is the number of other nodes from which a query fills its gaps.
	maxGapFillers = 4
	// maxFailovers is the length limit of api.History.Failovers.
	maxFailovers = 200
	// maxSelected is the number of volumes that a query to api.RouteListRates may name.
	maxSelected = 500
)

// A node that records no history passes requests on to these routes of a storage node.
var (
	routeHistory = httpapi.NodeRoute[api.HistoryQuery, api.History]("GET", pathHistory, api.ForMembers)
	routeRates   = httpapi.NodeRoute[api.RatesQuery, api.List[api.VolumeRates]]("GET", pathRates, api.ForMembers)
)

func (h *history) getHistory(ctx context.Context, who api.Principal, q api.HistoryQuery) (api.History, error) {
	if !h.Config.Roles.Storage {
		return passOn(ctx, h, routeHistory.With(q))
	}
	return h.getLocalHistory(ctx, who, q)
}

func (h *history) getRates(ctx context.Context, who api.Principal, q api.RatesQuery) (api.List[api.VolumeRates], error) {
	if !h.Config.Roles.Storage {
		return passOn(ctx, h, routeRates.With(q)) // this node filters and sorts the list
	}
	return h.getLocalRates(ctx, who, q)
}

// passOn returns the response of the first storage node that handles the request.
func passOn[T any](ctx context.Context, h *history, request api.Request[T]) (none T, _ error) {
	state, err := h.queryState()
	if err != nil {
		return none, err
	}
	responsive, failed := h.otherRecorders(&state)
	for _, p := range append(responsive, failed...) {
		out, err := ask[T](ctx, h, p, request, 3*cellsTimeout)
		if err == nil || concernsRequest(err) {
			return out, err
		}
	}
	return none, api.Errorf(api.CodeUnreachable, "clusteradm node list",
		"read the performance history: only storage nodes record it, and no storage node responds")
}

// queryState returns the local cluster state, or an error if the node has not received that state yet.
func (h *history) queryState() (clusterState, error) {
	state := h.state()
	if state.uuid == "" {
		return state, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"read the performance history: this node has had no quorum since it started")
	}
	return state, nil
}

// lookUp calls find with the cluster state. If find reports a missing object, lookUp waits for the
// latest state and calls find again, because the object may just have been created.
func (h *history) lookUp(ctx context.Context, find func(*clusterState) error) (clusterState, error) {
	state, err := h.queryState()
	if err != nil {
		return state, err
	}
	if err = find(&state); err == nil {
		return state, nil
	}
	ctx, cancel := context.WithTimeout(ctx, cellsTimeout)
	defer cancel()
	if h.Current(ctx) != nil {
		return state, err
	}
	state = h.state()
	return state, find(&state)
}

func findVolume(state *clusterState, name string) (*storage.Volume, error) {
	if v := state.storage.FindVolume(name); v != nil {
		return v, nil
	}
	return nil, api.Errorf(api.CodeNotFound, "clusteradm volume list", "volume %q not found", name)
}

func tierNamed(name string) (tier, error) {
	for _, t := range tiers {
		if string(t.name) == name {
			return t, nil
		}
	}
	return tier{}, api.Errorf(api.CodeUsage, "", "invalid range %q: must be 1h, 24h or 30d", name)
}

func (h *history) getLocalHistory(ctx context.Context, _ api.Principal, q api.HistoryQuery) (api.History, error) {
	if q.Volume != "" && q.Node != "" {
		return api.History{}, api.Errorf(api.CodeUsage, "", "invalid query: select either a volume or a node")
	}
	t, err := tierNamed(string(cmp.Or(q.Range, api.HistoryHour)))
	if err != nil {
		return api.History{}, err
	}
	out := api.History{APIVersion: api.Version, Node: q.Node, Range: t.name, Step: t.length}
	var series, volumeID string
	state, err := h.lookUp(ctx, func(s *clusterState) error {
		switch {
		case q.Volume != "":
			v, err := findVolume(s, q.Volume)
			if err != nil {
				return err
			}
			out.Volume, volumeID, series = v.Name, v.Config.UUID, s.volumeSeries(v.Config.UUID)
		case q.Node == "":
			series = s.clusterSeries()
		case slices.ContainsFunc(s.nodes, func(r members.Record) bool { return r.Name == q.Node }):
			series = s.nodeSeries(q.Node)
		default:
			return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
		}
		return nil
	})
	if err != nil {
		return api.History{}, err
	}

	select {
	case h.queries <- struct{}{}:
		defer func() { <-h.queries }()
	case <-ctx.Done():
		return api.History{}, ctx.Err()
	}
	last := t.stepOf(lastCompleteStep(h.Clock.Wall()))
	cells, err := h.clusterCells(ctx, &state, idOf(series), t, last)
	if err != nil {
		return api.History{}, err
	}
	out.Series, out.Current = seriesOf(t, last, cells), h.current(series)
	failovers := slices.DeleteFunc(h.failovers.since(time.Unix(out.Series.Time[0], 0)), func(f api.HistoryFailover) bool {
		return volumeID != "" && f.UUID != volumeID || q.Node != "" && f.From != q.Node && f.To != q.Node
	})
	setFailovers(&out, failovers, state.storage)
	return out, nil
}

// setFailovers fills in the failovers of out, with the current names of their volumes.
func setFailovers(out *api.History, all []api.HistoryFailover, state *storage.State) {
	for i := range all {
		f := &all[i]
		if v := state.Volumes[f.UUID]; v != nil {
			f.Volume = v.Name
		}
		if out.LongestFailover == nil || f.Pause > out.LongestFailover.Pause {
			out.LongestFailover = f
		}
	}
	out.FailoverCount, out.Failovers = len(all), append([]api.HistoryFailover{}, all[:min(len(all), maxFailovers)]...)
}

// current returns the newest step of a series. All its values are unknown if this node has not
// measured a step recently.
func (h *history) current(series string) api.Rates {
	if l := h.latest.Load(); l != nil && l.step >= lastCompleteStep(h.Clock.Wall())-1 {
		if c, ok := l.cells[series]; ok {
			return c.rates()
		}
	}
	return api.Rates{}
}

// clusterCells returns the steps of a series from this node, with the gaps filled from other nodes.
// It fails only if no node can read its files.
func (h *history) clusterCells(ctx context.Context, state *clusterState, id seriesID, t tier, last int64) ([]cell, error) {
	cells, err := h.localCells(ctx, id, t, last)
	if err != nil {
		cells = emptyCells(t)
	}
	if !slices.ContainsFunc(cells, func(c cell) bool { return c.Samples < uint32(t.length/interval) }) {
		return cells, nil
	}
	peers, _ := h.otherRecorders(state)
	request := routeCells.With(cellsQuery{Series: hex.EncodeToString(id[:]), Range: string(t.name), Last: last})
	others := localnode.AskAll(peers[:min(len(peers), maxGapFillers)], func(p localnode.Peer) (storedCells, error) {
		return ask[storedCells](ctx, h, p, request, cellsTimeout)
	})
	for _, p := range peers { // in a fixed order, so that a chart does not change when it is reloaded
		if b := others[p.Name].Cells; len(b) == len(cells)*cellSize {
			for i := range cells {
				cells[i] = better(cells[i], decodeCell(b[i*cellSize:], id, last-t.steps+1+int64(i)))
			}
			err = nil
		}
	}
	return cells, err
}

// localCells reads a series from this node's files. It gives up if the disk does not respond.
func (h *history) localCells(ctx context.Context, id seriesID, t tier, last int64) ([]cell, error) {
	ctx, cancel := context.WithTimeout(ctx, cellsTimeout)
	defer cancel()
	type result struct {
		cells []cell
		err   error
	}
	done := make(chan result, 1)
	select {
	case h.diskReads <- struct{}{}:
		h.Go(func() {
			defer func() { <-h.diskReads }()
			cells, err := h.store.read(id, t, last)
			done <- result{cells, err}
		})
	case <-ctx.Done():
	}
	select {
	case r := <-done:
		return r.cells, r.err
	case <-ctx.Done():
		return nil, api.Errorf(api.CodeTimeout, "clusteradm status",
			"read the performance history: data_dir on node %s does not respond", h.Self().Node)
	}
}

// storedCells is the response of pathCells.
type storedCells struct {
	// Cells holds all steps of one series in one tier, encoded as on disk, the oldest first.
	Cells []byte `json:"cells"`
}

// cellsQuery selects the cells of one series and range, up to the step Last.
type cellsQuery struct {
	Series string `query:"series,required"`
	Range  string `query:"range,required"`
	Last   int64  `query:"last,required"`
}

var routeCells = httpapi.NodeRoute[cellsQuery, storedCells]("GET", pathCells, api.ForMembers)

func (h *history) getCells(ctx context.Context, _ api.Principal, q cellsQuery) (storedCells, error) {
	t, err := tierNamed(q.Range)
	if err != nil {
		return storedCells{}, err
	}
	raw, err := hex.DecodeString(q.Series)
	if err != nil || len(raw) != len(seriesID{}) {
		return storedCells{}, api.Errorf(api.CodeUsage, "", "invalid query: series must be a SHA-256 hash")
	}
	id, last := seriesID(raw), q.Last
	cells, err := h.localCells(ctx, id, t, last)
	out := storedCells{Cells: make([]byte, len(cells)*cellSize)}
	for i, c := range cells {
		c.encode(out.Cells[i*cellSize:], id, last-t.steps+1+int64(i))
	}
	return out, err
}

func (h *history) getLocalRates(ctx context.Context, _ api.Principal, q api.RatesQuery) (api.List[api.VolumeRates], error) {
	names := q.Volumes
	if len(names) > maxSelected {
		return api.List[api.VolumeRates]{}, api.Errorf(api.CodeUsage, "", "the query selects %d volumes, but the limit is %d; select none to get all",
			len(names), maxSelected)
	}
	var volumes map[string]*storage.Volume
	state, err := h.lookUp(ctx, func(s *clusterState) error {
		volumes = s.storage.Volumes
		if len(names) > 0 {
			volumes = map[string]*storage.Volume{}
		}
		for _, name := range names {
			v, err := findVolume(s, name)
			if err != nil {
				return err
			}
			volumes[v.Config.UUID] = v
		}
		return nil
	})
	if err != nil {
		return api.List[api.VolumeRates]{}, err
	}
	items := make([]api.VolumeRates, 0, len(volumes))
	for id, v := range volumes {
		items = append(items, api.VolumeRates{Name: v.Name, UUID: id, Rates: h.current(state.volumeSeries(id))})
	}
	slices.SortFunc(items, func(a, b api.VolumeRates) int { return cmp.Compare(a.Name, b.Name) })
	return api.List[api.VolumeRates]{APIVersion: api.Version, Kind: "VolumeRatesList", Stale: h.LeaseLeft() <= 0,
		Index: h.Cluster().Index(), Items: items}, nil
}
