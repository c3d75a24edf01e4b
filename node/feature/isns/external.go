package isns

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// If an external iSNS server is configured, the leader registers the cluster's targets with it. No
// cluster operation waits for that server.

// ExternalSetting is the key of the setting that names the external server. Its value is a
// Registration.
const ExternalSetting = "isns.elsewhere"

// Registration configures the external server with which the cluster registers.
type Registration struct {
	On      bool   `json:"on,omitempty"`
	Address string `json:"address,omitempty"`
	Port    int    `json:"port,omitempty"`
}

func (r Registration) server() string {
	if !r.On || r.Address == "" {
		return ""
	}
	return net.JoinHostPort(r.Address, strconv.Itoa(r.Port))
}

// externalState is the leader's state of the registration with the external server.
type externalState struct {
	server, source, id string // server, source name and entity ID last registered
	lastSent           []byte
	next               env.Boot

	mu  sync.Mutex
	err error
}

func (s *server) registration() (r Registration, version uint64) {
	s.Cluster().Read(func(v machines.View) {
		x, _ := v.Settings.Get(ExternalSetting)
		_ = json.Unmarshal([]byte(x.Value), &r) // a missing value means disabled
		version = x.Version
	})
	if r.Port == 0 {
		r.Port = wire.Port
	}
	return r, version
}

// announce keeps the registration with the external server up to date. That server sets the
// registration period, so the registration expires automatically if the cluster is gone.
func (s *server) announce(ctx context.Context) {
	x := &s.external
	r, _ := s.registration()
	if r.server() == "" && x.server == "" {
		return
	}
	own := s.own()
	to, id := r.server(), s.entityID()
	m := own.Announcement(id)
	if x.server != "" && (to != x.server || m == nil) {
		if _, err := isns.Ask(ctx, x.server, isns.Withdrawal(x.source, x.id)); err != nil {
			s.Log.Info("cannot deregister from the external iSNS server; "+
				"it lists the cluster until the registration expires", zap.String("server", x.server), zap.Error(err))
		}
		x.server, x.lastSent = "", nil
		x.fail(nil)
	}
	if to == "" || m == nil {
		x.fail(nil)
		return
	}

	now := s.Clock.Now()
	said := m.Append(nil)
	if now < x.next && (bytes.Equal(said, x.lastSent) || x.failed() != nil) {
		return
	}
	lasts := time.Duration(period) * time.Second
	a, err := isns.Ask(ctx, to, m)
	x.fail(explain(err))
	if err != nil {
		x.next = now + env.Boot(10*time.Second)
		return
	}
	for _, attr := range a.Attrs {
		if attr.Tag == wire.Period && attr.Num() > 0 {
			lasts = time.Duration(attr.Num()) * time.Second
		}
	}
	if x.server == "" {
		s.Log.Info("targets registered with the external iSNS server", zap.String("server", to))
	}
	x.server, x.source, x.id, x.lastSent, x.next = to, m.Source(), id, said, now+env.Boot(lasts/3)
}

// entityID returns the cluster's entity identifier for external servers. It includes part of the
// UUID, because a server may know two clusters with the same name.
func (s *server) entityID() (id string) {
	s.Cluster().Read(func(v machines.View) {
		name, uuid, _, _ := v.Members.Cluster()
		id = name + "-" + uuid[:min(8, len(uuid))]
	})
	return id
}

// explain adds an explanation to an error status from the external server.
func explain(err error) error {
	switch {
	case errors.Is(err, wire.InvalidRegistration):
		return fmt.Errorf("%w: another client has registered a target or portal with the same name on that server", err)
	case errors.Is(err, wire.Unauthorized):
		return fmt.Errorf("%w: the server does not allow this node to change the cluster's registration until the "+
			"old registration expires", err)
	}
	return err
}

func (x *externalState) fail(err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.err = err
}

func (x *externalState) failed() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.err
}

// isOwnPortal reports whether addr is the address of one of the cluster's portals.
func (s *server) isOwnPortal(addr string) bool {
	return slices.ContainsFunc(s.own().Portals,
		func(p isns.Part) bool { return p.Object.Get(wire.PortalIP).Addr().String() == addr })
}

func (s *server) externalShow(context.Context, api.Principal, api.None) (api.ISNSRegistration, error) {
	r, _ := s.registration()
	out := api.ISNSRegistration{Enabled: r.On, Address: r.Address, Port: r.Port}
	if err := s.external.failed(); err != nil {
		out.Error = err.Error()
	}
	return out, nil
}

func (s *server) externalSet(ctx context.Context, _ api.Principal, q api.ISNSRegister) (api.Done, error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	r, version := s.registration()
	if q.Address != nil {
		a, err := netip.ParseAddr(*q.Address)
		if err != nil || a.IsUnspecified() || a.IsMulticast() {
			return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm isns register --help",
				"invalid iSNS server %q: must be an IP address", *q.Address)
		}
		r.Address = a.Unmap().String()
	}
	if q.Port != nil {
		if r.Port = *q.Port; r.Port < 1 || r.Port > 65535 {
			return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm isns register --help",
				"invalid iSNS server port %d: must be 1 to 65535", *q.Port)
		}
	}
	if q.Enabled != nil {
		r.On = *q.Enabled
	}
	if r.On && r.Port == wire.Port && s.settings().On && s.isOwnPortal(r.Address) {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm isns show",
			"cannot register with iSNS server %s: it is a node of this cluster, "+
				"whose built-in iSNS server already lists the targets", r.Address)
	}
	if r.On && r.Address == "" {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm isns register SERVER",
			"no external iSNS server is configured: specify its address")
	}
	b, err := json.Marshal(r)
	if err != nil {
		return api.Done{}, err
	}
	res, err := s.Apply(ctx, settings.Set{Key: ExternalSetting, Value: string(b), Version: version})
	if err == nil {
		err = res.Err
	}
	text := "the cluster does not register with an external iSNS server"
	if to := r.server(); to != "" {
		text = "the cluster registers its targets with the iSNS server " + to
	}
	return httpapi.Done(res, err, text)
}
