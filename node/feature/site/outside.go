package site

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	isnsfeature "github.com/blockhouse-san/blockhouse/node/feature/isns"
	"github.com/blockhouse-san/blockhouse/node/feature/notify"
)

func (p *planner) addReceivers() {
	for _, key := range p.keysWithPrefix(notify.ReceiverPrefix) {
		var sealed settings.Sealed
		if !p.decode(key, &sealed) {
			continue
		}
		x := newOutwardItem("receiver", strings.TrimPrefix(key, notify.ReceiverPrefix))
		// Both parts of the setting have the field names of the request. A JSON error could quote a secret.
		var a receiverAction
		if secrets := p.open(&x, key, sealed.Secret); secrets != nil &&
			cmp.Or(json.Unmarshal(sealed.Public, &a), json.Unmarshal(secrets, &a)) != nil {
			unreadable(&x, errors.New("invalid JSON"))
		}
		p.add(x, action{Receiver: &a})
	}
}

// receiverAction adds a receiver of notifications.
type receiverAction struct{ api.ReceiverAdd }

func (a *receiverAction) perform(ctx context.Context, r *run, x *item) error {
	_, err := call(ctx, r, api.RouteAddReceiver, a.ReceiverAdd)
	if err != nil && httpapi.Error(err).Code == api.CodeExists {
		x.note("the existing receiver with this name is kept")
		return nil
	}
	return err
}

// isnsAction configures the iSNS server, and the registration with an external one.
type isnsAction struct {
	Server   isnsfeature.Config       `json:"server"`
	External isnsfeature.Registration `json:"external"`
	Domains  []api.ISNSDomainSet      `json:"domains,omitempty"`
}

func (p *planner) addISNS() {
	var a isnsAction
	x := newOutwardItem("isns", "settings")
	p.decode(isnsfeature.ConfigSetting, &a.Server)
	p.decode(isnsfeature.ExternalSetting, &a.External)
	for _, key := range p.keysWithPrefix(isnsfeature.DomainPrefix) {
		var d isns.Domain
		if !p.decode(key, &d) {
			continue
		}
		set := api.ISNSDomainSet{Name: d.Name}
		for _, m := range d.Members {
			if m.Node != "" {
				set.Add = append(set.Add, m.Node)
			} else {
				x.note("without the portals in domain " + d.Name)
			}
		}
		a.Domains = append(a.Domains, set)
	}
	if len(p.keysWithPrefix(isnsfeature.SetPrefix)) > 0 {
		x.note("without discovery domain sets, so all domains are active")
	}
	if a.Server.On || a.External.On || len(a.Server.Control)+len(a.Domains) > 0 {
		p.add(x, action{ISNS: &a})
	}
}

// perform enables the server last, because a server without domains lets every client discover every target.
func (a *isnsAction) perform(ctx context.Context, r *run, _ *item) error {
	for _, d := range a.Domains {
		if _, err := call(ctx, r, api.RouteSetISNSDomain, d); err != nil {
			return err
		}
	}
	var changes []api.ISNSSet
	for _, c := range a.Server.Control {
		changes = append(changes, api.ISNSSet{Allow: &c})
	}
	if a.Server.On {
		changes = append(changes, api.ISNSSet{Enabled: &a.Server.On})
	}
	for _, q := range changes {
		if _, err := call(ctx, r, api.RouteSetISNS, q); err != nil {
			return err
		}
	}
	if !a.External.On {
		return nil
	}
	q := api.ISNSRegister{Enabled: &a.External.On, Address: &a.External.Address}
	if a.External.Port != 0 {
		q.Port = &a.External.Port
	}
	_, err := call(ctx, r, api.RouteSetISNSRegistration, q)
	return err
}
