// Package arbiter keeps the one record that decides a race of two voters (package
// race), outside of both: in a file on a third machine, served by `clusterd
// --arbiter`, or in a block of a LUN of another storage system, changed by COMPARE
// AND WRITE. Both give the same: a compare-and-set that is durable before it is
// answered.
//
//	arbiter.go  the interface, addresses
//	service.go  clusterd --arbiter
//	client.go   its client
//	lun.go      the foreign LUN
//
// Cluster row: node and cmd/clusterd import it.
package arbiter

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/redact"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Arbiter holds the record of one cluster. Calls may overlap. An error leaves open
// what became of a Swap: Read it back.
type Arbiter interface {
	// Read gives the record; the zero Record if there is none.
	Read(ctx context.Context) (race.Record, error)
	// Swap puts next in the place of old if that is what stands there, and gives what
	// stands there then.
	Swap(ctx context.Context, old, next race.Record) (race.Record, error)
	// Home tells where the record lies, so that an arbiter on one of the arbitrated
	// nodes can be refused.
	Home(ctx context.Context) (Home, error)
	Close() error
}

// Home is where a record lies.
type Home struct {
	Host    string   // whom we talk to: address or name
	Machine string   // of Machine, where the arbiter says it
	Disks   []string // NAA identifiers of the LUN, lower-case hex
}

// Spec is the address of an arbiter.
type Spec struct {
	// Address is HOST:PORT of clusterd --arbiter, or iscsi://HOST[:PORT]/IQN/LUN.
	Address string `json:"address"`
	// Secret is the service's token, or USER%PASSWORD of the LUN's target.
	Secret string `json:"secret,omitempty"`
}

const lunScheme = "iscsi://"

// DefaultPort is that of clusterd --arbiter.
const DefaultPort = "7423"

// ParseSpec reads an address as a user gives it. The secret of an iscsi:// URL may
// stand in it; it is taken out, so that Address can be shown.
func ParseSpec(address, secret string) (Spec, error) {
	s := Spec{Address: strings.TrimSpace(address), Secret: strings.TrimSpace(secret)}
	if rest, ok := strings.CutPrefix(s.Address, lunScheme); ok {
		host, path, _ := strings.Cut(rest, "/")
		if i := strings.LastIndexByte(host, '@'); i >= 0 {
			if s.Secret != "" {
				return s, errors.New("the URL has a user and password, and a secret is given beside it")
			}
			s.Secret, host = host[:i], host[i+1:]
		}
		s.Address = lunScheme + host + "/" + path
		u, err := initiator.ParseURL(s.url())
		if err == nil && u.CHAP != nil {
			s.Secret = u.CHAP.User + "%" + string(u.CHAP.Secret) // in the one form that every node reads
		}
		return s, err
	}
	if strings.Contains(s.Address, "://") {
		return s, fmt.Errorf("%q is neither HOST:PORT nor iscsi://HOST/IQN/LUN", redact.Text(s.Address))
	}
	if _, _, err := net.SplitHostPort(s.Address); err != nil {
		s.Address = net.JoinHostPort(strings.Trim(s.Address, "[]"), DefaultPort)
	}
	if h, _, err := net.SplitHostPort(s.Address); err != nil || h == "" {
		return s, fmt.Errorf("%q is neither HOST:PORT nor iscsi://HOST/IQN/LUN", address)
	}
	if _, err := pki.ParseToken(s.Secret); err != nil {
		return s, fmt.Errorf("that is not the token of the arbiter: copy all of the file arbiter/%s in the data_dir of its machine", TokenFile)
	}
	return s, nil
}

// url is the LUN's address with its secret.
func (s Spec) url() string {
	if s.Secret == "" {
		return s.Address
	}
	return lunScheme + s.Secret + "@" + strings.TrimPrefix(s.Address, lunScheme)
}

// Options are what an Arbiter needs to know of its user.
type Options struct {
	Cluster   string    // uuid of the cluster
	Initiator string    // iSCSI name of this node
	Clock     env.Clock // for certificates
}

// Open makes the Arbiter of an address. It does not talk to it yet.
func Open(s Spec, o Options) (Arbiter, error) {
	if strings.HasPrefix(s.Address, lunScheme) {
		return openLUN(s, o)
	}
	return openService(s, o)
}

// Machine names this machine: its kernel's boot and its network namespace. Two
// processes with one Machine fail together.
func Machine() (string, error) {
	boot, err := env.BootID()
	if err != nil {
		return "", err
	}
	ns, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return "", fmt.Errorf("name this machine: %w", err)
	}
	return boot + " " + ns, nil
}
