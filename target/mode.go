package target

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// modePage is a page with its three value sets. Bodies have equal lengths.
type modePage struct {
	page, sub               uint8
	current, mask, defaults []byte
	by                      pr.Nexus // nexus that selected current
}

// modeState holds the mode pages of a logical unit, shared by all initiators. In a cluster, the
// values that hosts select are stored with the reservations. Otherwise they are stored here.
type modeState struct {
	cache   bool // the store has a write cache
	noCache bool // the administrator disabled the cache
	thin    bool
	res     Reservations
	keeper  modeKeeper // res, or nil if res cannot store mode pages

	now atomic.Pointer[modeView]

	mu   sync.Mutex
	own  []pr.ModePage // selected values that no keeper stores
	told []modePage    // values that initiators were notified of
}

// modeView is an immutable snapshot of the mode pages.
type modeView struct {
	from  *pr.State // the keeper's state that it was built from
	kept  bool
	pages []modePage

	writeCache, descriptorSense, writeProtected bool

	queueErrors int  // the QERR field
	armed       bool // a threshold is enabled
}

// Bits of pages (SPC-4 7.5, SBC-3 6.5), as offsets into the body.
const (
	cachingWCE     = 0x04 // byte 0
	controlDSense  = 0x04 // byte 0
	controlQErr    = 0x06 // byte 1: 00b none, 01b the task set, 11b the nexus
	controlSWP     = 0x08 // byte 2
	errorRecovery0 = 0xC0 // AWRE, ARRE
)

func (m *modeState) init(writeCache, noCache, thin bool, res Reservations) {
	m.cache, m.noCache, m.thin, m.res = writeCache, noCache, thin, res
	m.keeper, _ = res.(modeKeeper)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.told = m.rebuildView().pages
}

// forbidCache turns the write cache off permanently, and reports whether that is a change.
func (m *modeState) forbidCache() (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	changed, m.noCache = !m.noCache, true
	if changed {
		m.rebuildView()
	}
	return changed
}

// announceCache notifies initiators that the write cache is off. They then stop sending flushes, so
// it flushes the earlier writes.
func (s *Server) announceCache(u *logicalUnit) {
	s.notifyModeChanges(u)
	u.passWrites()
	// A port that does not serve the volume cannot flush it, and has acknowledged nothing.
	if err := u.dev.Flush(context.Background()); err != nil && !errors.Is(err, block.ErrFenced) {
		s.log.Warn("cannot flush a volume whose write cache is turned off", zap.String("volume", u.volume), zap.Error(err))
	}
}

// reset restores the default or saved values on a logical unit reset. All values that the keeper
// stores count as saved.
func (m *modeState) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.own = nil
	m.told = m.rebuildView().pages
}

// defaultPages returns the pages as they are before any MODE SELECT.
func (m *modeState) defaultPages(kept bool) []modePage {
	caching, cmask := make([]byte, 18), make([]byte, 18)
	cmask[0] = cachingWCE
	switch {
	case m.noCache:
		cmask[0] = 0
	case m.cache:
		caching[0] = cachingWCE
		// Do not let hosts change WCE if other nodes would not learn of it, because hosts stop
		// flushing once they have turned the cache off.
		if m.keeper != nil && !kept {
			cmask[0] = 0
		}
	}

	control := make([]byte, 10)
	control[1] = 0x10 // unrestricted reordering
	kmask := make([]byte, 10)
	kmask[0] = controlDSense
	kmask[1] = controlQErr
	kmask[2] = controlSWP
	recovery := make([]byte, 10)
	recovery[0] = errorRecovery0

	none := func(n int) []byte { return make([]byte, n) }
	pages := []modePage{
		{page: scsi.ModeErrorRecovery, mask: none(10), defaults: recovery},
		{page: scsi.ModeDisconnect, mask: none(14), defaults: none(14)},
		{page: scsi.ModeCaching, mask: cmask, defaults: caching},
		{page: scsi.ModeControl, mask: kmask, defaults: control},
		{page: scsi.ModeControl, sub: scsi.SubpageControlExt, mask: none(28), defaults: none(28)},
		{page: scsi.ModeInfoExceptions, mask: none(10), defaults: none(10)},
	}
	if m.thin {
		pages = append(pages, thresholdPage())
	}
	return pages
}

// view returns the mode pages that apply to commands. It follows the keeper's newest state, so that
// a node that takes over has the current values before its first command.
func (m *modeState) view() *modeView {
	v := m.now.Load()
	if m.keeper == nil || v.from == m.res.Snapshot() && v.kept == m.keeper.KeepsModes() {
		return v
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rebuildView()
}

// rebuildView rebuilds the view. mu is held.
func (m *modeState) rebuildView() *modeView {
	v := &modeView{}
	selected := [][]pr.ModePage{m.own}
	if m.keeper != nil {
		v.from, v.kept = m.res.Snapshot(), m.keeper.KeepsModes()
		selected = append(selected, v.from.Modes)
	}

	v.pages = m.defaultPages(v.kept)
	for i := range v.pages {
		p := &v.pages[i]
		p.current = bytes.Clone(p.defaults)
		for _, s := range slices.Concat(selected...) {
			if s.Page != p.page || s.Subpage != p.sub || len(s.Body) != len(p.current) {
				continue
			}
			p.by = s.By
			for j, b := range s.Body {
				p.current[j] = p.defaults[j]&^p.mask[j] | b&p.mask[j]
			}
		}

		switch {
		case p.page == scsi.ModeCaching:
			v.writeCache = p.current[0]&cachingWCE != 0
		case p.page == scsi.ModeControl && p.sub == 0:
			v.descriptorSense = p.current[0]&controlDSense != 0
			v.queueErrors = int(p.current[1]&controlQErr) >> 1
			v.writeProtected = p.current[2]&controlSWP != 0
		case p.page == scsi.ModeInfoExceptions && p.sub == scsi.SubpageProvisioning:
			v.armed = p.current[thresholdAt]&thresholdEnabled != 0
		}
	}
	m.now.Store(v)
	return v
}

func (m *modeState) writeCache() bool      { return m.view().writeCache }
func (m *modeState) descriptorSense() bool { return m.view().descriptorSense }
func (m *modeState) writeProtected() bool  { return m.view().writeProtected }
func (m *modeState) queueErrors() int      { return m.view().queueErrors }

// take stores selected pages locally, for when no keeper stores them.
func (m *modeState) take(by pr.Nexus, ps []pr.ModePage) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range ps {
		p.By = by
		m.own = append(slices.DeleteFunc(m.own, func(o pr.ModePage) bool {
			return o.Page == p.Page && o.Subpage == p.Subpage
		}), p)
	}
	m.rebuildView()
}

// takeChanges returns, for each page changed since the last call, the nexus that changed it.
func (m *modeState) takeChanges() (by []pr.Nexus) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := m.rebuildView()
	for i, p := range v.pages {
		if !bytes.Equal(p.current, m.told[i].current) {
			by = append(by, p.by)
		}
	}
	m.told = v.pages
	return by
}

// notifyModeChanges queues a unit attention for every nexus whose mode pages another nexus has
// changed.
func (s *Server) notifyModeChanges(u *logicalUnit) {
	by := u.mode.takeChanges()
	if len(by) == 0 {
		return
	}
	for _, x := range s.list() {
		if x.tgt != nil && x.tgt.has(u) && slices.ContainsFunc(by, func(n pr.Nexus) bool { return n != x.nexus }) {
			x.queueAttention(u, scsi.ASCModeChanged)
		}
	}
}

func checkModeSense(t *task) *scsi.Sense {
	if t.cdb.Get(scsi.FPC) == scsi.ModeSaved && !t.lu.mode.view().kept {
		return scsi.Check(scsi.IllegalRequest, scsi.ASCSavingNotSupported)
	}
	if len(t.lu.mode.sense(uint8(t.cdb.Get(scsi.FPage)), uint8(t.cdb.Get(scsi.FSubpage)), 0)) == 0 {
		if t.lu.mode.hasPage(uint8(t.cdb.Get(scsi.FPage))) {
			return scsi.InvalidField(&t.cdb, scsi.FSubpage)
		}
		return scsi.InvalidField(&t.cdb, scsi.FPage)
	}
	return nil
}

func (m *modeState) hasPage(page uint8) bool {
	for _, p := range m.view().pages {
		if p.page == page {
			return true
		}
	}
	return page == scsi.ModeAllPages
}

// sense returns the requested pages. An empty result means that the page or subpage is unknown.
func (m *modeState) sense(page, sub uint8, pc uint64) (out []scsi.ModePage) {
	v := m.view()
	for _, p := range v.pages {
		if page != scsi.ModeAllPages && p.page != page {
			continue
		}
		if sub != p.sub && sub != scsi.SubpageAll {
			continue
		}
		b := p.current
		switch pc {
		case scsi.ModeChangeable:
			b = p.mask
		case scsi.ModeDefault:
			b = p.defaults
		}
		out = append(out, scsi.ModePage{Page: p.page, Subpage: p.sub, Body: bytes.Clone(b),
			Saveable: v.kept && slices.ContainsFunc(p.mask, func(b byte) bool { return b != 0 })})
	}
	return out
}

func runModeSense(x *exec) error {
	m := scsi.ModeData{
		WriteProtect: x.s.writeProtected(x.ent),
		DPOFUA:       true,
		Pages:        x.lu.mode.sense(uint8(x.cdb.Get(scsi.FPage)), uint8(x.cdb.Get(scsi.FSubpage)), x.cdb.Get(scsi.FPC)),
	}
	if !x.cdb.Is(scsi.FDBD) {
		m.HasBlock, m.Blocks, m.BlockSize = true, x.lu.blocks(), uint32(x.lu.blockSize())
		m.LongLBA = x.cdb.Is(scsi.FLLBAA)
	}
	if x.cdb.Cmd.Op == scsi.OpModeSense10 {
		x.reply(m.Bytes10())
		return nil
	}
	b, err := m.Bytes6()
	if err != nil {
		return scsi.InvalidField(&x.cdb, scsi.FPage)
	}
	x.reply(b)
	return nil
}

func checkModeSelect(t *task) *scsi.Sense {
	switch {
	case t.cdb.Is(scsi.FSP) && !t.lu.mode.view().kept:
		return scsi.Check(scsi.IllegalRequest, scsi.ASCSavingNotSupported)
	case t.cdb.Is(scsi.FRTD):
		return scsi.InvalidField(&t.cdb, scsi.FRTD)
	case !t.cdb.Is(scsi.FPF) && t.cdb.Get(scsi.FParamLen) > 0:
		return scsi.InvalidField(&t.cdb, scsi.FPF)
	}
	return nil
}

func runModeSelect(x *exec) error {
	b, err := x.params()
	if err != nil || len(b) == 0 {
		return err
	}
	long := x.cdb.Cmd.Op == scsi.OpModeSelect10
	m, at, err := scsi.ParseMode(b, long)
	var me *scsi.ModeError
	switch {
	case errors.As(err, &me) && me.Short:
		return scsi.Check(scsi.IllegalRequest, scsi.ASCParamListLength)
	case errors.As(err, &me):
		return scsi.InvalidParam(me.Byte, -1)
	}
	if m.HasBlock {
		head := 4
		if long {
			head = 8
		}
		blocks := x.lu.blocks()
		switch {
		case m.BlockSize != uint32(x.lu.blockSize()):
			return scsi.InvalidParam(head+4, -1)
		case m.Blocks != 0 && m.Blocks != blocks && !(m.Blocks == 0xFFFFFFFF && blocks > m.Blocks):
			return scsi.InvalidParam(head, -1)
		}
	}
	next, err := x.lu.mode.validatePages(m.Pages, at)
	if err != nil || len(m.Pages) == 0 {
		return err
	}
	if len(next) > 0 {
		if err := x.selectModes(next); err != nil {
			return err
		}
	}

	// Commands admitted earlier were checked against the old pages.
	v := x.lu.mode.view()
	if !v.writeCache || v.writeProtected {
		x.lu.passWrites()
	}
	// Without a write cache everything acknowledged so far has to be durable.
	if !v.writeCache {
		if err := x.lu.dev.Flush(x.ctx); err != nil {
			return x.fail("flush", err)
		}
	}
	return nil
}

// selectModes applies pages for all initiators and notifies the other initiators.
func (x *exec) selectModes(ps []pr.ModePage) error {
	if x.lu.mode.view().kept {
		return x.reserve(pr.Request{Kind: pr.KindModes, Nexus: x.s.nexus, Modes: ps})
	}
	x.lu.mode.take(x.s.nexus, ps)
	x.s.srv.notifyModeChanges(x.lu)
	return nil
}

// passWrites returns when no previously admitted command is still accessing the medium.
func (u *logicalUnit) passWrites() {
	l := &rangeLock{hi: wholeUnit, excl: true, wake: make(chan struct{})}
	if !u.ranges.add(l) {
		<-l.wake
	}
	if ready := u.ranges.release(l); len(ready) > 0 {
		u.pool.submit(ready...)
	}
}

// validatePages validates the pages of a MODE SELECT and returns those that change. On an error it
// returns none.
func (m *modeState) validatePages(ps []scsi.ModePage, at []int) (next []pr.ModePage, err error) {
	pages := m.view().pages
	for k, p := range ps {
		i := slices.IndexFunc(pages, func(o modePage) bool { return o.page == p.Page && o.sub == p.Subpage })
		if i < 0 {
			return nil, scsi.InvalidParam(at[k], 5)
		}
		mine := &pages[i]
		head := 2
		if p.Subpage != 0 {
			head = 4
		}
		if len(p.Body) != len(mine.current) {
			return nil, scsi.InvalidParam(at[k]+head-1, -1)
		}
		for j, v := range p.Body {
			if d := (v ^ mine.current[j]) &^ mine.mask[j]; d != 0 {
				return nil, scsi.InvalidParam(at[k]+head+j, -1)
			}
		}
		if mine.page == scsi.ModeControl && mine.sub == 0 && p.Body[1]&controlQErr == 0x04 { // reserved
			return nil, scsi.InvalidParam(at[k]+head+1, 2)
		}
		if !bytes.Equal(p.Body, mine.current) {
			next = append(next, pr.ModePage{Page: p.Page, Subpage: p.Subpage, Body: bytes.Clone(p.Body)})
		}
	}
	return next, nil
}
