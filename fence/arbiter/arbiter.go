// Package arbiter stores the record that decides the tiebreak between two voters (package race).
// The record is stored outside both voters, either in a file on a third machine that runs `clusterd
// --arbiter`, or in a block of a LUN on another storage system, which is updated with COMPARE AND
// WRITE. Both provide a compare-and-set that is durable before it is acknowledged.
//
//	arbiter.go  the interface, addresses
//	service.go  clusterd --arbiter
//	client.go   its client
//	lun.go      the foreign LUN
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
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Arbiter stores the record of one cluster. It is safe for concurrent use. If Swap returns an
// error, its outcome is unknown, and the caller must Read the record to find out.
type Arbiter interface {
	// Read returns the record, or the zero Record if there is none.
	Read(ctx context.Context) (race.Record, error)
	// Swap replaces the record with next if it equals old. It returns the record that is stored
	// afterward.
	Swap(ctx context.Context, old, next race.Record) (race.Record, error)
	// Home returns where the record is stored, so that an arbiter on one of the arbitrated nodes
	// can be rejected.
	Home(ctx context.Context) (Home, error)
	Close() error
}

// Home describes where a record is stored.
type Home struct {
	Host    string   // address or name of the host to connect to
	AltHost string   // second address or name of the same host, if any
	Machine string   // the arbiter's result of Machine, if it reports one
	Disks   []string // NAA identifiers of the LUN, lower-case hex
}

// Spec is the address of an arbiter.
type Spec struct {
	// Address is HOST:PORT of clusterd --arbiter, or iscsi://HOST[:PORT]/IQN/LUN. From cluster
	// format 4, a comma and the service's address on a second network may follow HOST:PORT.
	Address string `json:"address"`
	// Secret is the token of the arbiter service, or USER%PASSWORD for the LUN's target.
	Secret string `json:"secret,omitempty"`
}

const lunScheme = "iscsi://"

// DefaultPort is the default port of clusterd --arbiter.
const DefaultPort = "7423"

// ParseSpec parses an address as a user enters it. If an iscsi:// URL contains credentials, they
// are moved to Secret, so that Address is safe to display.
func ParseSpec(address, secret string) (Spec, error) {
	s := Spec{Address: strings.TrimSpace(address), Secret: strings.TrimSpace(secret)}
	if rest, ok := strings.CutPrefix(s.Address, lunScheme); ok {
		host, path, _ := strings.Cut(rest, "/")
		if i := strings.LastIndexByte(host, '@'); i >= 0 {
			if s.Secret != "" {
				return s, errors.New("the URL already contains a user and password, so a separate secret is not allowed")
			}
			s.Secret, host = host[:i], host[i+1:]
		}
		s.Address = lunScheme + host + "/" + path
		u, err := initiator.ParseURL(s.url())
		if err == nil && u.CHAP != nil {
			s.Secret = u.CHAP.User + "%" + string(u.CHAP.Secret) // the canonical form, which every node can parse
		}
		return s, err
	}
	if strings.Contains(s.Address, "://") {
		return s, fmt.Errorf("invalid arbiter address %q: must be HOST:PORT or iscsi://HOST/IQN/LUN", redact.Text(s.Address))
	}
	addrs := s.Addresses()
	for i, a := range addrs {
		a = strings.TrimSpace(a)
		if _, _, err := net.SplitHostPort(a); err != nil {
			a = net.JoinHostPort(strings.Trim(a, "[]"), DefaultPort)
		}
		if h, _, err := net.SplitHostPort(a); err != nil || h == "" || i > 1 {
			return s, fmt.Errorf("invalid arbiter address %q: must be HOST:PORT or iscsi://HOST/IQN/LUN", address)
		}
		addrs[i] = a
	}
	s.Address = strings.Join(addrs, ",")
	if _, err := pki.ParseToken(s.Secret); err != nil {
		return s, fmt.Errorf("invalid arbiter token: copy the entire file arbiter/%s from the data_dir of the arbiter",
			TokenFile)
	}
	return s, nil
}

// Addresses returns the one or two addresses of the arbiter.
func (s Spec) Addresses() []string {
	if strings.HasPrefix(s.Address, lunScheme) {
		return []string{s.Address}
	}
	return strings.Split(s.Address, ",")
}

// url returns the LUN's address including its secret.
func (s Spec) url() string {
	if s.Secret == "" {
		return s.Address
	}
	return lunScheme + s.Secret + "@" + strings.TrimPrefix(s.Address, lunScheme)
}

// Options describe the cluster and node that use an Arbiter.
type Options struct {
	Cluster   string    // UUID of the cluster
	Initiator string    // iSCSI name of this node
	Clock     env.Clock // for certificates
	// Session tells apart the Arbiters that a node uses at the same time. At a LUN, a login ends the
	// session that has the same number.
	Session uint16
}

// Open returns the Arbiter for an address. It does not connect yet.
func Open(s Spec, o Options) (Arbiter, error) {
	if strings.HasPrefix(s.Address, lunScheme) {
		return openLUN(s, o)
	}
	return openService(s, o)
}

// Machine returns an identifier of this machine, made of the kernel's boot ID and the network
// namespace. Two processes with the same identifier fail together.
func Machine() (string, error) {
	boot, err := env.BootID()
	if err != nil {
		return "", err
	}
	ns, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return "", fmt.Errorf("identify this machine: %w", err)
	}
	return boot + " " + ns, nil
}
