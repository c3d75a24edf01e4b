package iscsi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// LoginIdentity identifies the initiator and the target of a login.
type LoginIdentity struct {
	ISID           ISID
	TSIH           uint16 // 0 for a new session, otherwise the session to join
	CID            uint16
	InitiatorName  string // normalized
	InitiatorAlias string
	TargetName     string // normalized; empty in a discovery session without one
	Discovery      bool
	User           string // authenticated CHAP name, empty without CHAP
}

// Admission is a target's decision on an identity, before authentication.
type Admission struct {
	// Status ends the login unless it is StatusSuccess. The two redirection statuses also require
	// Address.
	Status  LoginStatus
	Address string // TargetAddress: host[:port][,tag]
	Alias   string // TargetAlias, optional
	TPGT    uint16 // TargetPortalGroupTag of a normal session
	Auth    LoginAuth
	// Base is the session's Params when TSIH is not 0, else zero.
	Base Params
	// Want, if not nil, replaces TargetLoginConfig.Want for this login.
	Want *Want
}

// LoginAuth specifies how an initiator must authenticate. The zero value accepts every initiator.
type LoginAuth struct {
	// Required means that only CHAP is accepted. Otherwise CHAP is used if the initiator prefers it
	// and Secret is set, and None in all other cases.
	Required bool
	// Algorithms lists the accepted algorithms; nil means CHAPAlgorithms.
	Algorithms []CHAPAlgorithm
	// Secret returns the secret for a CHAP name, or an empty slice if there is no such account. It
	// is called once per login, even for an unknown name.
	Secret func(user string) []byte
	// OutName and OutSecret are the target's credentials for mutual CHAP. If OutSecret is empty,
	// mutual CHAP is refused.
	OutName   string
	OutSecret []byte
	// Outstanding reports whether this target has the challenge outstanding on another connection,
	// so that a reflected challenge can be rejected. It may be nil.
	Outstanding func(challenge []byte) bool
	// Issued is called with each challenge that the login sends. It may be nil.
	Issued func(challenge []byte)
}

// TargetLoginConfig configures a TargetLogin. Step calls its functions synchronously.
type TargetLoginConfig struct {
	Want Want
	// Rand is the source of challenges and identifiers. It is crypto/rand.Reader except in tests.
	Rand io.Reader
	// Admit decides whether to admit an identity. It is called once.
	Admit func(*LoginIdentity) Admission
	// Start is called when the login has succeeded, before the last response is sent. It creates or
	// finds the session and returns its nonzero TSIH. Any status other than success ends the login.
	// Start is not called for a login that has already been refused.
	Start func(*LoginIdentity, Params) (tsih uint16, status LoginStatus)
	// StatSN is the first StatSN of the connection. Window is the size of the command window
	// (MaxCmdSN - ExpCmdSN + 1) that login responses announce, at least 1.
	StatSN Serial
	Window uint32
}

// TargetLogin is the state machine for the target's side of a login (§6.3). It maps each request to
// a response and does no I/O. It is not safe for concurrent use.
type TargetLogin struct {
	cfg    TargetLoginConfig
	id     LoginIdentity
	adm    Admission
	neg    *Negotiator
	in     TextBuffer
	out    TextQueue
	ready  bool // we agree to leave the stage
	first  LoginRequest
	stage  Stage
	begun  bool
	named  bool // the identity is known and admitted
	ended  bool
	pdus   int
	bytes  int
	pairs  int
	seen   map[string]string // declared keys and their values
	auth   authState
	method string // the negotiated AuthMethod
	chap   struct {
		alg       CHAPAlgorithm
		id        uint8
		challenge []byte
	}
	stat Serial
	p    Params
}

type authState uint8

const (
	authNone   authState = iota // no AuthMethod yet
	authMethod                  // CHAP agreed, CHAP_A expected
	authAnswer                  // challenge sent, CHAP_N and CHAP_R expected
	authDone
)

// NewTargetLogin returns the login state machine for one connection.
func NewTargetLogin(cfg TargetLoginConfig) *TargetLogin {
	return &TargetLogin{cfg: cfg, seen: map[string]string{}, stat: cfg.StatSN}
}

// LoginStep is the response that the target has to send. It carries StatSN, ExpCmdSN and MaxCmdSN.
// ExpCmdSN is the request's CmdSN, which is correct for the first connection of a session. The
// caller must replace it for other connections.
type LoginStep struct {
	Resp LoginResponse
	Data []byte
	Done bool // full feature phase has begun
	// Err is the reason why the login failed, for logging. The caller closes the connection after
	// sending Resp.
	Err *LoginError
}

// Identity returns what is known about the initiator so far.
func (t *TargetLogin) Identity() LoginIdentity { return t.id }

// Params returns the negotiated parameters. It is valid after Done.
func (t *TargetLogin) Params() Params { return t.p }

// Negotiator returns the negotiator to use in full feature phase, on which EnterFull has been
// called. It is valid after Done.
func (t *TargetLogin) Negotiator() *Negotiator { return t.neg }

// StatSN returns the next StatSN of the connection.
func (t *TargetLogin) StatSN() Serial { return t.stat }

// AuthMethod returns the negotiated method: CHAP, None, or empty if it was not negotiated.
func (t *TargetLogin) AuthMethod() string { return t.method }

// Step processes a login request with its data segment and returns the response. It must not be
// called again after Done or Err.
func (t *TargetLogin) Step(req *LoginRequest, data []byte) LoginStep {
	resp := LoginResponse{CSG: req.CSG, ISID: req.ISID, TSIH: req.TSIH, ITT: req.ITT, ExpCmdSN: req.CmdSN}
	seg, err := t.step(req, data, &resp)
	st := LoginStep{}
	if err != nil {
		le := &LoginError{}
		if !errors.As(err, &le) {
			le = &LoginError{Status: StatusInitiatorError, Why: err.Error()}
		}
		t.ended = true
		resp.Transit, resp.Continue, resp.NSG = false, false, 0
		resp.Status = le.Status
		seg = nil
		if le.Status.Class() == 1 {
			seg = AppendPair(nil, KeyTargetAddress, le.Address)
		}
		if le.reply != nil {
			seg = AppendText(seg, le.reply)
		}
		st.Err = le
	}
	resp.StatSN = t.stat
	t.stat++
	resp.MaxCmdSN = resp.ExpCmdSN.Add(max(t.cfg.Window, 1) - 1)
	st.Resp, st.Data = resp, seg
	st.Done = err == nil && resp.Transit && resp.NSG == StageFull
	return st
}

func fail(s LoginStatus, format string, a ...any) error {
	return &LoginError{Status: s, Why: fmt.Sprintf(format, a...)}
}

func (t *TargetLogin) step(req *LoginRequest, data []byte, resp *LoginResponse) ([]byte, error) {
	if t.ended {
		return nil, fail(StatusInvalidDuringLogin, "the login has already ended")
	}
	if err := t.header(req); err != nil {
		return nil, err
	}
	t.pdus++
	t.bytes += len(data)
	if t.pdus > MaxLoginPDUs || t.bytes > MaxLoginText {
		return nil, fail(StatusInitiatorError, "login exceeds %d requests or %d bytes", MaxLoginPDUs, MaxLoginText)
	}
	if !t.out.Empty() {
		// Our last response had the C bit: the request fetches the rest (§6.2).
		if len(data) > 0 || req.Continue {
			return nil, fail(StatusInitiatorError, "a request that continues a response must not contain text")
		}
		return t.send(req, resp)
	}
	pairs, err := t.in.Add(data, req.Continue)
	if err != nil {
		return nil, err
	}
	if req.Continue {
		return nil, nil // an empty response requests the rest
	}
	t.pairs += len(pairs)
	if t.pairs > MaxPairs {
		return nil, fail(StatusInitiatorError, "more than %d keys", MaxPairs)
	}
	var reply []Pair
	if !t.named {
		if reply, err = t.name(req, pairs); err != nil {
			return nil, err
		}
	}
	ready, more, err := t.negotiate(req, pairs)
	if err != nil {
		return nil, err
	}
	t.ready = ready
	t.out.Put(append(reply, more...)...)
	return t.send(req, resp)
}

// send returns the next part of our text. Only the last part can carry the T bit, and only in
// response to a request that has it (§11.13.1).
func (t *TargetLogin) send(req *LoginRequest, resp *LoginResponse) ([]byte, error) {
	seg, more := t.out.Next(DefaultMaxRecv)
	resp.Continue = more
	if more || !req.Transit || !t.ready {
		return seg, nil
	}
	if req.NSG == StageFull {
		if err := t.finish(); err != nil {
			return nil, err
		}
		t.ended = true
		t.neg.EnterFull()
		resp.TSIH = t.id.TSIH // §11.13.3: the handle comes with the last response
	}
	resp.Transit, resp.NSG = true, req.NSG
	t.stage, t.ready = req.NSG, false
	return seg, nil
}

// header validates the header fields of every request.
func (t *TargetLogin) header(req *LoginRequest) error {
	if !t.begun {
		t.begun = true
		t.first = *req
		t.stage = req.CSG
		t.id.ISID, t.id.TSIH, t.id.CID = req.ISID, req.TSIH, req.CID
		if req.VersionMin > 0 {
			return fail(StatusUnsupportedVersion,
				"initiator requires version %d to %d, but only version 0 is supported", req.VersionMin, req.VersionMax)
		}
		if req.CSG != StageSecurity && req.CSG != StageOperational {
			return fail(StatusInitiatorError, "login cannot begin in %s", req.CSG)
		}
	}
	f := &t.first
	switch {
	case req.ISID != f.ISID, req.TSIH != f.TSIH, req.CID != f.CID, req.ITT != f.ITT, req.CmdSN != f.CmdSN:
		return fail(StatusInitiatorError, "ISID, TSIH, CID, task tag or CmdSN changed during login")
	case req.Transit && req.Continue:
		return fail(StatusInitiatorError, "T and C bits are both set")
	case req.CSG != t.stage:
		return fail(StatusInitiatorError, "request is for %s, but the login is in %s", req.CSG, t.stage)
	case req.Transit && (req.NSG <= req.CSG || req.NSG != StageOperational && req.NSG != StageFull):
		return fail(StatusInitiatorError, "invalid transition from %s to %s", req.CSG, req.NSG)
	}
	return nil
}

// name reads the initiator's identity from the first keys and calls Admit.
func (t *TargetLogin) name(req *LoginRequest, pairs []Pair) ([]Pair, error) {
	t.named = true
	get := func(key string) (string, bool) {
		for _, p := range pairs {
			if p.Key == key {
				return p.Value, true
			}
		}
		return "", false
	}
	ini, ok := get(KeyInitiatorName)
	if !ok {
		return nil, fail(StatusMissingParameter, "missing InitiatorName")
	}
	ini = strings.TrimSpace(ini) // fencing must match a name that was typed with a trailing space
	if err := CheckInitiator(ini); err != nil {
		return nil, fail(StatusInitiatorError, "InitiatorName: %v", err)
	}
	t.id.InitiatorName = NormalizeName(ini)
	t.id.InitiatorAlias, _ = get(KeyInitiatorAlias)
	switch typ, ok := get(KeySessionType); {
	case !ok, typ == "Normal":
	case typ == "Discovery":
		t.id.Discovery = true
	default:
		return nil, fail(StatusSessionType, "invalid SessionType %.20q", typ)
	}
	tgt, ok := get(KeyTargetName)
	switch {
	case ok:
		if err := CheckName(tgt); err != nil {
			return nil, fail(StatusNotFound, "TargetName: %v", err)
		}
		t.id.TargetName = NormalizeName(tgt)
	case !t.id.Discovery:
		return nil, fail(StatusMissingParameter, "missing TargetName")
	}
	t.adm = t.cfg.Admit(&t.id)
	if t.adm.Status != StatusSuccess {
		return nil, &LoginError{Status: t.adm.Status, Address: t.adm.Address}
	}
	leading := req.TSIH == 0
	base := t.adm.Base
	if base == (Params{}) {
		base = DefaultParams()
	}
	want := &t.cfg.Want
	if t.adm.Want != nil {
		want = t.adm.Want
	}
	t.neg = NewNegotiator(Target, leading, base, *want)
	t.neg.SetDiscovery(t.id.Discovery)
	var reply []Pair
	if !t.id.Discovery {
		if t.adm.Alias != "" {
			reply = append(reply, Pair{KeyTargetAlias, t.adm.Alias})
		}
		if leading {
			reply = append(reply, Pair{KeyTargetPortalGroupTag, strconv.Itoa(int(t.adm.TPGT))})
		}
	}
	return reply, nil
}

// negotiate handles the pairs of a complete text. ready reports whether we agree to leave the
// stage.
func (t *TargetLogin) negotiate(req *LoginRequest, pairs []Pair) (ready bool, reply []Pair, err error) {
	sec, now := map[string]string{}, map[string]bool{}
	var oper []Pair
	for _, p := range pairs {
		k, known := LookupKey(p.Key)
		if !known || k.Kind != KindDeclare {
			oper = append(oper, p)
			continue
		}
		said, before := t.seen[p.Key]
		if now[p.Key] || before && (k.Security || said != p.Value) {
			return false, nil, fail(StatusInitiatorError, "duplicate key %s", p.Key)
		}
		now[p.Key], t.seen[p.Key] = true, p.Value
		if before {
			continue // libiscsi repeats its names after AuthMethod=None
		}
		switch {
		case k.Security:
			sec[p.Key] = p.Value
		case k.Sender == Target, k.When == WhenFull:
			reply = append(reply, Pair{p.Key, Rejected})
		}
	}
	if t.stage == StageSecurity {
		more, err := t.security(sec, req)
		if err != nil {
			return false, nil, err
		}
		reply = append(reply, more...)
	} else {
		if len(sec) > 0 {
			return false, nil, fail(StatusInitiatorError, "security keys are not allowed in %s", t.stage)
		}
		if t.auth != authDone && t.adm.Auth.Required {
			return false, nil, fail(StatusAuthFailure, "login without the security stage, but CHAP is required")
		}
	}
	more, err := t.neg.Receive(oper)
	if err != nil {
		return false, nil, err
	}
	reply = append(reply, more...)
	if t.stage == StageOperational {
		reply = append(reply, t.neg.Offers()...)
		return true, reply, nil
	}
	if t.auth == authNone && !t.adm.Auth.Required {
		return true, reply, nil
	}
	return t.auth == authDone, reply, nil
}

// security runs AuthMethod and CHAP (§12).
func (t *TargetLogin) security(in map[string]string, req *LoginRequest) ([]Pair, error) {
	a := &t.adm.Auth
	if m, ok := in[KeyAuthMethod]; ok {
		if t.auth != authNone {
			return nil, fail(StatusInitiatorError, "AuthMethod after authentication has begun")
		}
		for v := range strings.SplitSeq(m, ",") {
			switch {
			case v == "CHAP" && (a.Required || a.Secret != nil):
				t.auth, t.method = authMethod, v
			case v == "None" && !a.Required:
				t.auth, t.method = authDone, v
			default:
				continue
			}
			break
		}
		if t.auth == authNone {
			return nil, &LoginError{Status: StatusAuthFailure,
				Why:   fmt.Sprintf("AuthMethod=%.60s: none of the offered methods is acceptable", m),
				reply: []Pair{{KeyAuthMethod, Rejected}}}
		}
		if t.auth == authDone || in[KeyCHAPA] == "" {
			for k := range in {
				if k != KeyAuthMethod {
					return nil, fail(StatusInitiatorError, "%s is not allowed in the same request as AuthMethod", k)
				}
			}
			return []Pair{{KeyAuthMethod, t.method}}, nil
		}
		// CHAP_A is in the same request as AuthMethod. The standard's examples do not show this,
		// but nothing forbids it for an initiator that expects CHAP to be chosen.
		reply, err := t.security(map[string]string{KeyCHAPA: in[KeyCHAPA]}, req)
		if err == nil && len(in) > 2 {
			err = fail(StatusInitiatorError, "CHAP keys before the challenge")
		}
		return append([]Pair{{KeyAuthMethod, t.method}}, reply...), err
	}
	switch t.auth {
	case authMethod:
		return t.challenge(in)
	case authAnswer:
		return t.answer(in)
	}
	if len(in) > 0 {
		return nil, fail(StatusInitiatorError, "CHAP key without AuthMethod=CHAP")
	}
	if t.auth == authNone && a.Required && req.Transit {
		return nil, fail(StatusAuthFailure, "initiator leaves the security stage without AuthMethod, but CHAP is required")
	}
	return nil, nil
}

// challenge responds to CHAP_A with a challenge.
func (t *TargetLogin) challenge(in map[string]string) ([]Pair, error) {
	offer, ok := in[KeyCHAPA]
	if !ok || len(in) != 1 {
		return nil, fail(StatusAuthFailure, "expected CHAP_A and nothing else")
	}
	allowed := t.adm.Auth.Algorithms
	if allowed == nil {
		allowed = CHAPAlgorithms
	}
	alg, ok, err := PickCHAPAlgorithm(offer, allowed)
	if err != nil {
		return nil, fail(StatusInitiatorError, "CHAP_A: %v", err)
	}
	if !ok {
		return nil, &LoginError{Status: StatusAuthFailure,
			Why:   fmt.Sprintf("CHAP_A=%.60s: none of the offered algorithms is acceptable", offer),
			reply: []Pair{{KeyCHAPA, Rejected}}}
	}
	buf := make([]byte, 1+max(CHAPMinChallenge, alg.Size()))
	if _, err := io.ReadFull(t.cfg.Rand, buf); err != nil {
		return nil, fail(StatusTargetError, "generate CHAP challenge: %v", err)
	}
	c := &t.chap
	c.alg, c.id, c.challenge = alg, buf[0], buf[1:]
	if t.adm.Auth.Issued != nil {
		t.adm.Auth.Issued(c.challenge)
	}
	t.auth = authAnswer
	return []Pair{{KeyCHAPA, strconv.Itoa(int(alg))}, {KeyCHAPI, strconv.Itoa(int(c.id))},
		{KeyCHAPC, FormatBinary(c.challenge)}}, nil
}

// answer verifies CHAP_N and CHAP_R and, for mutual CHAP, responds to the initiator's challenge.
// The reason for an authentication failure is only logged; the initiator always sees status 2/1.
func (t *TargetLogin) answer(in map[string]string) ([]Pair, error) {
	a, c := &t.adm.Auth, &t.chap
	user, okN := in[KeyCHAPN]
	resp, okR := in[KeyCHAPR]
	idText, okI := in[KeyCHAPI]
	chText, okC := in[KeyCHAPC]
	if !okN || !okR || okI != okC || len(in) != 2+2*b2i(okI) {
		return nil, fail(StatusAuthFailure, "expected CHAP_N, CHAP_R and, for mutual authentication, CHAP_I and CHAP_C")
	}
	r, err := ParseBinary(resp)
	if err != nil {
		return nil, fail(StatusInitiatorError, "CHAP_R: %v", err)
	}
	var secret []byte
	if a.Secret != nil {
		secret = a.Secret(user)
	}
	known := len(secret) > 0
	if !known {
		secret = c.challenge // do the same work for an unknown name
	}
	if good := CHAPVerify(c.alg, c.id, secret, c.challenge, r); !good || !known {
		why := "wrong secret"
		if !known {
			why = "no such account"
		}
		return nil, fail(StatusAuthFailure, "CHAP name %.64q: %s", user, why)
	}
	var reply []Pair
	if okI {
		id, err := ParseNumber(idText, 0, 255)
		if err != nil {
			return nil, fail(StatusInitiatorError, "CHAP_I: %v", err)
		}
		ch, err := ParseBinary(chText)
		if err != nil {
			return nil, fail(StatusInitiatorError, "CHAP_C: %v", err)
		}
		switch {
		case len(ch) < CHAPMinChallenge:
			return nil, fail(StatusAuthFailure, "challenge of %d bytes, want at least %d", len(ch), CHAPMinChallenge)
		case bytes.Equal(ch, c.challenge), a.Outstanding != nil && a.Outstanding(ch):
			return nil, fail(StatusAuthFailure, "initiator reflected the target's CHAP challenge (RFC 7143 §9.2.1)")
		case len(a.OutSecret) == 0:
			return nil, fail(StatusAuthFailure, "initiator requests mutual CHAP, but no outgoing account is bound")
		case bytes.Equal(a.OutSecret, secret):
			return nil, fail(StatusAuthFailure, "mutual CHAP uses the same secret in both directions (RFC 7143 §9.2.1)")
		}
		reply = []Pair{{KeyCHAPN, a.OutName}, {KeyCHAPR, FormatBinary(CHAPResponse(c.alg, uint8(id), a.OutSecret, ch))}}
	}
	t.id.User = user
	t.auth = authDone
	return reply, nil
}

// finish starts the session; the last response carries its handle.
func (t *TargetLogin) finish() error {
	if t.auth != authDone && t.adm.Auth.Required {
		return fail(StatusAuthFailure, "CHAP is required")
	}
	p, err := t.neg.Finish()
	if err != nil {
		return err
	}
	id := t.id
	tsih, status := t.cfg.Start(&id, p)
	if status != StatusSuccess {
		return &LoginError{Status: status, Why: "session was refused"}
	}
	if tsih == 0 {
		return fail(StatusTargetError, "no session handle (TSIH) was assigned")
	}
	t.p, t.id.TSIH = p, tsih
	return nil
}
