// Package initiator is a user-space iSCSI initiator (RFC 7143). It provides discovery, normal
// sessions with many commands in flight, and a block.Device for each logical unit.
//
// A session has one or more connections (MC/S) to one portal. It does not reconnect, does not
// choose among paths and never retries a command whose connection was lost. Every call in flight on
// that connection fails, and the layer above (multipath) decides what to do. The session continues
// on its remaining connections. If error recovery level 1 is negotiated, the session recovers from
// data digest errors.
//
//	initiator.go   Config, errors
//	wire.go        dialing, login with redirection, discovery
//	session.go     the session: tasks, command window, task management
//	link.go        a connection: reader, writer, watchdog
//	recovery.go    error recovery level 1
//	device.go      block.Device over SCSI commands
//	path.go        a Device for multipath, which does not wait for a busy target
//	url.go         iscsi:// URLs
//
// Each connection has a reader goroutine, a writer goroutine, and a third goroutine that monitors
// the target with NOP-Outs and waits for the other two. The session also has a supervisor
// goroutine. Close returns when all of them have exited. A task's buffers belong to the session for
// the duration of Exec, which returns only when neither the reader nor the writer can access them.
package initiator

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// Config holds the initiator's identity and session settings. The zero value of a field selects its
// default. InitiatorName is required.
type Config struct {
	InitiatorName  string // iqn., eui. or naa.
	InitiatorAlias string

	// Host and Path determine the ISID, together with the target's name. The ISID must be the same
	// at every login, because targets track reservations by initiator name and ISID. Two sessions
	// from one initiator name to one target need different Path values; otherwise the second
	// session replaces the first (§6.3.5, session reinstatement). Host defaults to InitiatorName. A
	// nonzero ISID is used unchanged.
	Host string
	Path uint16
	ISID iscsi.ISID

	CHAP *iscsi.CHAPCredentials // nil: no authentication

	// Want holds the parameters offered at login; nil means iscsi.DefaultWant. Its HeaderDigests
	// and DataDigests list the accepted digests in order of preference.
	Want *iscsi.Want

	LoginTimeout  time.Duration // dial and login, including redirections; default 15 s
	LogoutTimeout time.Duration // default 15 s
	// NopInterval is how long a connection may be silent before it is pinged. If it stays silent
	// for a further NopTimeout, it is dropped. Both default to 5 s. A negative NopInterval disables
	// pings.
	NopInterval time.Duration
	NopTimeout  time.Duration
	// AbortTimeout is how long the target has to respond to a task management function before the
	// session is dropped. The default is 15 s.
	AbortTimeout time.Duration

	// Connections is the number of connections in a session, if the target allows that many. The
	// default is 1. All connections go to the same portal. Want.MaxConnections is raised to this
	// value.
	Connections int

	QueueDepth   int // maximum commands in flight, 1-4096; default 128
	MaxRedirects int // default 4

	// Dial replaces net.Dialer.DialContext.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// OnAsync is called for each asynchronous message. It runs on the reader goroutine, so it must
	// not block or call the session. sense is the sense data of a SCSI event and nil for other
	// events. It is valid only during the call.
	OnAsync func(msg iscsi.Async, sense []byte)
	Logger  *zap.Logger
}

// withDefaults returns a copy of c with the defaults filled in, or an error if c is invalid.
func (c Config) withDefaults() (Config, error) {
	if err := iscsi.CheckName(c.InitiatorName); err != nil {
		return c, fmt.Errorf("initiator name: %w", err)
	}
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&c.LoginTimeout, 15*time.Second)
	def(&c.LogoutTimeout, 15*time.Second)
	def(&c.NopInterval, 5*time.Second)
	def(&c.NopTimeout, 5*time.Second)
	def(&c.AbortTimeout, 15*time.Second)
	if c.QueueDepth == 0 {
		c.QueueDepth = 128
	}
	if c.QueueDepth < 1 || c.QueueDepth > 4096 {
		return c, fmt.Errorf("invalid queue depth %d: must be 1 to 4096", c.QueueDepth)
	}
	if c.MaxRedirects == 0 {
		c.MaxRedirects = 4
	}
	if c.Host == "" {
		c.Host = c.InitiatorName
	}
	if c.Want == nil {
		w := iscsi.DefaultWant()
		c.Want = &w
	}
	if err := c.Want.Validate(); err != nil {
		return c, err
	}
	if c.Connections == 0 {
		c.Connections = 1
	}
	if c.Connections < 1 || c.Connections > 65535 {
		return c, fmt.Errorf("invalid number of connections %d: must be 1 to 65535", c.Connections)
	}
	if c.Want.MaxConnections < c.Connections {
		w := *c.Want
		w.MaxConnections = c.Connections
		c.Want = &w
	}
	if c.Want.ErrorRecoveryLevel > 1 || !c.Want.DataPDUInOrder || !c.Want.DataSequenceInOrder {
		return c, errors.New("the initiator supports only in-order data and error recovery levels 0 and 1")
	}
	if c.CHAP != nil && (c.CHAP.User == "" || len(c.CHAP.Secret) == 0) {
		return c, errors.New("CHAP needs a user and a secret")
	}
	if c.Dial == nil {
		c.Dial = (&net.Dialer{}).DialContext
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	return c, nil
}

// FixedISID returns the ISID for a host, target and path. The ISID has the random format, with a
// hash of host and target as the number and path as the qualifier.
func FixedISID(host, target string, path uint16) iscsi.ISID {
	h := sha256.Sum256([]byte(host + "\x00" + iscsi.NormalizeName(target)))
	return iscsi.RandomISID(uint32(h[0])<<16|uint32(h[1])<<8|uint32(h[2]), path)
}

func (c *Config) isid(target string) iscsi.ISID {
	if c.ISID != (iscsi.ISID{}) {
		return c.ISID
	}
	return FixedISID(c.Host, target, c.Path)
}

// Session errors. A login that the target refuses returns an *iscsi.LoginError.
var (
	// ErrClosed means that the session was logged out, by the caller or at the target's request.
	ErrClosed = errors.New("session is closed")
	// ErrProtocol means that the target violated the standard, which ends the session.
	ErrProtocol = errors.New("protocol violation by the target")
	// ErrNoAnswer means that the target did not respond to a ping or a task management function,
	// which ends the session.
	ErrNoAnswer = errors.New("target is not responding")
	// ErrDropped means that the connection or session was dropped, or that the target announced
	// that it would drop it.
	ErrDropped = errors.New("target dropped the connection")
	// ErrAborted means that a task management function aborted the command.
	ErrAborted = errors.New("command was aborted")
	// ErrRejected means that the target responded to a PDU with a Reject.
	ErrRejected = errors.New("target rejected the request")
	// ErrTaskManagement means that the target refused a task management function.
	ErrTaskManagement = errors.New("task management function failed")
	// ErrReservation is the SCSI status RESERVATION CONFLICT.
	ErrReservation = errors.New("reservation conflict")
)
