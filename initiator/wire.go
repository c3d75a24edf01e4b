package initiator

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// wire is a connection with its codec. Login and discovery use it synchronously, with one response
// for each request.
type wire struct {
	conn  net.Conn
	r     *iscsi.Reader
	w     *iscsi.Writer
	login *iscsi.InitiatorLogin
	cmdSN iscsi.Serial
	p     iscsi.Params
}

// await interrupts I/O on conn when ctx is done. The returned function cancels this arrangement and
// reports whether ctx was still active.
func await(ctx context.Context, conn net.Conn) (stop func() bool) {
	undo := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	return func() bool {
		if !undo() {
			return false
		}
		return conn.SetDeadline(time.Time{}) == nil
	}
}

// dial connects to portal and logs in to target, or opens a discovery session when
// target is empty. Redirections are followed.
func dial(ctx context.Context, portal iscsi.Portal, target string, cfg *Config) (*wire, iscsi.Portal, error) {
	ctx, cancel := context.WithTimeout(ctx, cfg.LoginTimeout)
	defer cancel()
	for hops := 0; ; hops++ {
		w, err := dialOne(ctx, portal, target, cfg, &join{cmdSN: 1})
		if err == nil {
			return w, portal, nil
		}
		le := (*iscsi.LoginError)(nil)
		if !errors.As(err, &le) || le.Status.Class() != 1 {
			return nil, portal, fmt.Errorf("log in to %s at %s: %w", what(target), portal, err)
		}
		if hops == cfg.MaxRedirects {
			return nil, portal, fmt.Errorf("log in to %s at %s: redirected %d times: %w", what(target), portal, hops+1, err)
		}
		next, perr := iscsi.ParsePortal(le.Address)
		if perr != nil {
			return nil, portal, fmt.Errorf("log in to %s at %s: redirected: %w", what(target), portal, perr)
		}
		cfg.Logger.Info("login was redirected", zap.String("iqn", target), zap.Stringer("from", portal),
			zap.Stringer("to", next),
			zap.Stringer("status", le.Status))
		portal = next
	}
}

func what(target string) string {
	if target == "" {
		return "discovery"
	}
	return target
}

// join holds the values that a login needs to join an existing session.
type join struct {
	tsih, cid uint16
	cmdSN     iscsi.Serial
	base      iscsi.Params
}

// dialJoin logs in an additional connection for s.
func dialJoin(ctx context.Context, s *Session, cid uint16, cmdSN iscsi.Serial) (*wire, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.LoginTimeout)
	defer cancel()
	return dialOne(ctx, s.portal, s.target, &s.cfg, &join{tsih: s.tsih, cid: cid, cmdSN: cmdSN, base: s.p})
}

// Reasons why a target may refuse a CHAP login although the credentials are valid.
var (
	// errOldCHAP means that the target may use the algorithm number that it chose for a different
	// hash.
	errOldCHAP = errors.New("the target chose CHAP algorithm 7")
	// errNoAccount means that the target selected CHAP but refused the login without sending a
	// challenge.
	errNoAccount = errors.New("the target has no CHAP account for this initiator")
)

// dialOne logs in one connection, and works around two target quirks. tgt, SCST and IET treat CHAP
// algorithm 7 as SHA-1 and prefer it to MD5, so the login is retried with only MD5. LIO selects
// CHAP whenever it is offered and then refuses the login if it has no account, so the login is
// retried without CHAP.
func dialOne(ctx context.Context, portal iscsi.Portal, target string, cfg *Config, j *join) (*wire, error) {
	w, err := dialOnce(ctx, portal, target, cfg, j)
	again := *cfg
	switch {
	case errors.Is(err, errOldCHAP):
		c := *cfg.CHAP
		c.Algorithms = []iscsi.CHAPAlgorithm{iscsi.CHAPMD5}
		again.CHAP = &c
		return dialOnce(ctx, portal, target, &again, j)
	case errors.Is(err, errNoAccount):
		again.CHAP = nil
		if free, refused := dialOnce(ctx, portal, target, &again, j); refused == nil {
			return free, nil
		}
	}
	return w, err
}

func dialOnce(ctx context.Context, portal iscsi.Portal, target string, cfg *Config, j *join) (*wire, error) {
	conn, err := cfg.Dial(ctx, "tcp", portal.HostPort())
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
		return nil, err
	}
	stop := await(ctx, conn)
	w, err := login(conn, target, cfg, j)
	if ok := stop(); err == nil && !ok {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = conn.Close()
		if ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
		return nil, err
	}
	return w, nil
}

func login(conn net.Conn, target string, cfg *Config, j *join) (*wire, error) {
	w := &wire{conn: conn, r: iscsi.NewReader(iscsi.NewBuffer(conn), iscsi.DefaultMaxRecv),
		w: iscsi.NewWriter(conn, iscsi.DefaultMaxRecv), cmdSN: j.cmdSN}
	w.login = iscsi.NewInitiatorLogin(iscsi.InitiatorLoginConfig{InitiatorName: cfg.InitiatorName,
		InitiatorAlias: cfg.InitiatorAlias,
		TargetName:     target, Discovery: target == "", ISID: cfg.isid(target), CmdSN: w.cmdSN, TSIH: j.tsih, CID: j.cid,
		Base: j.base,
		CHAP: cfg.CHAP, Want: *cfg.Want, Rand: rand.Reader})
	req, data := w.login.Start()
	for first := true; ; first = false {
		if err := w.w.Append(&req, data); err != nil {
			return nil, err
		}
		if err := w.w.Flush(); err != nil {
			return nil, err
		}
		h, in, err := w.next()
		if first && cfg.CHAP == nil && errors.Is(err, io.EOF) {
			err = fmt.Errorf("the target closed the connection without a login response; "+
				"the Linux (LIO) target does this when it requires CHAP: %w", err)
		}
		if err != nil {
			return nil, err
		}
		var resp iscsi.LoginResponse
		if err := resp.Decode(h); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrProtocol, err)
		}
		var done bool
		if req, data, done, err = w.login.Step(&resp, in); err != nil {
			return nil, refusal(err, &resp, w.login.CHAPAlgorithm(), cfg.CHAP)
		}
		if done {
			break
		}
	}
	w.p = w.login.Params()
	w.r.MaxData, w.w.MaxData = w.p.MaxRecv, w.p.MaxSend
	w.r.HeaderDigest, w.w.HeaderDigest = w.p.HeaderDigest, w.p.HeaderDigest
	w.r.DataDigest, w.w.DataDigest = w.p.DataDigest, w.p.DataDigest
	return w, nil
}

// refusal wraps a login error in errNoAccount or errOldCHAP if a second login with other settings
// may succeed.
func refusal(err error, resp *iscsi.LoginResponse, alg iscsi.CHAPAlgorithm, c *iscsi.CHAPCredentials) error {
	denied := resp.Status == iscsi.StatusAuthFailure
	switch {
	case c == nil:
	case alg == 0 && denied && !c.Mutual():
		return fmt.Errorf("%w: %w", errNoAccount, err)
	case alg == iscsi.CHAPSHA256 && (denied || resp.Status == iscsi.StatusInitiatorError) && c.Algorithms == nil:
		return fmt.Errorf("%w: %w", errOldCHAP, err)
	}
	return err
}

// next reads a whole PDU.
func (w *wire) next() (*iscsi.BHS, []byte, error) {
	h, err := w.r.Next()
	if err != nil {
		return nil, nil, fmt.Errorf("read response: %w", err)
	}
	data, err := w.r.AppendData(nil)
	if err != nil {
		return nil, nil, fmt.Errorf("read response: %w", err)
	}
	return h, data, nil
}

// TargetInfo is a discovered target, with its portals in the order in which the target listed them.
type TargetInfo struct {
	Name    string
	Portals []iscsi.Portal
}

// maxDiscovery limits the number of PDUs in a SendTargets response, each of at most our
// MaxRecvDataSegmentLength. iscsi.MaxText limits each logical text.
const maxDiscovery = 1 << 16

// Discover returns all targets that the portal lists for this initiator (SendTargets=All, §13.3). A
// target without a TargetAddress is reachable at the portal itself.
func Discover(ctx context.Context, portal string, cfg Config) ([]TargetInfo, error) {
	p, err := iscsi.ParsePortal(portal)
	if err != nil {
		return nil, err
	}
	if cfg, err = cfg.withDefaults(); err != nil {
		return nil, err
	}
	w, p, err := dial(ctx, p, "", &cfg)
	if err != nil {
		return nil, err
	}
	defer w.conn.Close()
	ctx, cancel := context.WithTimeout(ctx, cfg.LoginTimeout)
	defer cancel()
	stop := await(ctx, w.conn)
	defer stop()
	out, err := w.discover(p)
	if err != nil {
		if ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
		return nil, fmt.Errorf("discover targets at %s: %w", p, err)
	}
	return out, nil
}

func (w *wire) discover(at iscsi.Portal) ([]TargetInfo, error) {
	list := targetList{at: at}
	stat := w.login.ExpStatSN()
	req := iscsi.TextRequest{Final: true, ITT: 1, TTT: iscsi.ReservedTag, CmdSN: w.cmdSN}
	data := iscsi.AppendPair(nil, iscsi.KeySendTargets, "All")
	for n := 0; ; n++ {
		if n == maxDiscovery {
			return nil, fmt.Errorf("%w: the SendTargets response is too long", ErrProtocol)
		}
		req.ExpStatSN = stat
		if err := w.w.Append(&req, data); err != nil {
			return nil, err
		}
		if err := w.w.Flush(); err != nil {
			return nil, err
		}
		w.cmdSN++
		resp, in, err := w.text(&stat)
		if err != nil {
			return nil, err
		}
		if err := list.add(in); err != nil {
			return nil, err
		}
		if resp.Final {
			break
		}
		if resp.TTT == iscsi.ReservedTag {
			return nil, fmt.Errorf("%w: text response without F bit and without transfer tag", ErrProtocol)
		}
		req.TTT, req.LUN, req.CmdSN, data = resp.TTT, resp.LUN, w.cmdSN, nil
	}
	out, err := list.done()
	if err != nil {
		return nil, err
	}
	w.logout(stat)
	return out, nil
}

// text waits for a text response and replies to any NOP-Ins that precede it.
func (w *wire) text(stat *iscsi.Serial) (*iscsi.TextResponse, []byte, error) {
	for {
		h, in, err := w.next()
		if err != nil {
			return nil, nil, err
		}
		switch h.Opcode() {
		case iscsi.OpTextResp:
			var resp iscsi.TextResponse
			if err := resp.Decode(h); err != nil {
				return nil, nil, fmt.Errorf("%w: %w", ErrProtocol, err)
			}
			*stat = resp.StatSN.Add(1)
			return &resp, in, nil
		case iscsi.OpNopIn:
			var ni iscsi.NopIn
			if err := ni.Decode(h); err != nil {
				return nil, nil, fmt.Errorf("%w: %w", ErrProtocol, err)
			}
			if ni.TTT == iscsi.ReservedTag {
				continue
			}
			no := iscsi.NopOut{Immediate: true, LUN: ni.LUN, ITT: iscsi.ReservedTag, TTT: ni.TTT, CmdSN: w.cmdSN,
				ExpStatSN: *stat}
			if err := w.w.Append(&no); err != nil {
				return nil, nil, err
			}
			if err := w.w.Flush(); err != nil {
				return nil, nil, err
			}
		case iscsi.OpAsync:
			*stat++
		case iscsi.OpReject:
			var rj iscsi.Reject
			_ = rj.Decode(h)
			return nil, nil, fmt.Errorf("%w: %s", ErrRejected, rj.Reason)
		default:
			return nil, nil, fmt.Errorf("%w: %s in response to a text request", ErrProtocol, h.Opcode())
		}
	}
}

// logout closes a discovery session. It ignores errors and the target's response.
func (w *wire) logout(stat iscsi.Serial) {
	req := iscsi.LogoutRequest{Immediate: true, Reason: iscsi.LogoutSession, ITT: 2, CmdSN: w.cmdSN, ExpStatSN: stat}
	if w.w.Append(&req) == nil && w.w.Flush() == nil {
		_, _, _ = w.next()
	}
}

// targetList parses the response to SendTargets. The pairs of one target may span several texts,
// and one pair may span two PDUs.
type targetList struct {
	at   iscsi.Portal
	out  []TargetInfo
	text []byte
}

func (l *targetList) add(seg []byte) error {
	// The response may legally have more than iscsi.MaxPairs pairs, so parse each pair as soon as
	// it is complete.
	if len(l.text)+len(seg) > iscsi.MaxText {
		return fmt.Errorf("%w: unterminated key=value pair", ErrProtocol)
	}
	l.text = append(l.text, seg...)
	for {
		i := 0
		for i < len(l.text) && l.text[i] != 0 {
			i++
		}
		if i == len(l.text) {
			return nil
		}
		pairs, err := iscsi.ParseText(l.text[:i+1])
		if err != nil {
			return err
		}
		l.text = l.text[i+1:]
		for _, p := range pairs {
			if err := l.pair(p); err != nil {
				return err
			}
		}
	}
}

func (l *targetList) pair(p iscsi.Pair) error {
	switch p.Key {
	case iscsi.KeyTargetName:
		if err := iscsi.CheckName(p.Value); err != nil {
			return err
		}
		l.out = append(l.out, TargetInfo{Name: p.Value})
	case iscsi.KeyTargetAddress:
		if len(l.out) == 0 {
			return fmt.Errorf("%w: TargetAddress before TargetName", ErrProtocol)
		}
		a, err := iscsi.ParsePortal(p.Value)
		if err != nil {
			return err
		}
		t := &l.out[len(l.out)-1]
		t.Portals = append(t.Portals, a)
	case iscsi.KeySendTargets:
		return fmt.Errorf("%w: the target responded with SendTargets=%s", ErrRejected, p.Value)
	}
	return nil
}

func (l *targetList) done() ([]TargetInfo, error) {
	if len(l.text) > 0 {
		return nil, fmt.Errorf("%w: the last key=value pair is not NUL-terminated", ErrProtocol)
	}
	for i := range l.out {
		if len(l.out[i].Portals) == 0 {
			l.out[i].Portals = []iscsi.Portal{l.at}
		}
	}
	return l.out, nil
}
