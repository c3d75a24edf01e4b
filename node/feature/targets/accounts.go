package targets

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// Accounts serves the API for accounts and node secrets.
type Accounts struct {
	localnode.Base
	ID      *identity.Keeper
	Keys    *keyring.Ring
	Catalog *volumes.Catalog
	// Settle is feature.Deps.Settle.
	Settle func(ctx context.Context, index uint64) (warning string)
	Logins *Logins
	View   func(ctx context.Context) status.View
}

// Routes registers the handlers for accounts and node secrets.
func (ac *Accounts) Routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListAccounts, ac.getAccounts)
	httpapi.Change(mux, api.RouteCreateAccount, ac.accountCreate)
	httpapi.Change(mux, api.RouteDeleteAccount, ac.accountDelete)
	httpapi.Change(mux, api.RouteBindAccount, ac.accountBind)
	httpapi.Change(mux, api.RouteSetNodeSecrets, ac.nodeSecretSet)
	httpapi.Direct(mux, api.RouteGetNodeSecret, ac.nodeSecret) // served locally, not by the leader
}

func accountsOf(s *storage.State) []api.Account {
	out := []api.Account{}
	targets := s.ListTargets()
	for _, a := range s.ListAccounts() {
		x := api.Account{Name: a.Name, Created: a.Created, Bindings: []api.Binding{}}
		add := func(where string, auth storage.Auth) {
			if slices.Contains(auth.Incoming, a.Name) {
				x.Bindings = append(x.Bindings, api.Binding{Target: where, Direction: "incoming"})
			}
			if auth.Outgoing == a.Name {
				x.Bindings = append(x.Bindings, api.Binding{Target: where, Direction: "outgoing"})
			}
		}
		for _, t := range targets {
			add(t.IQN, t.Auth)
		}
		add("discovery", s.Discovery)
		out = append(out, x)
	}
	return out
}

func (ac *Accounts) getAccounts(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Account], error) {
	p := ac.View(ctx)
	return api.List[api.Account]{APIVersion: api.Version, Kind: "AccountList", Stale: p.Stale, Index: p.Index,
		Items: accountsOf(p.Storage)}, nil
}

func (ac *Accounts) findAccount(name, warning string) (api.Account, error) {
	var out *api.Account
	ac.Cluster().Read(func(v machines.View) {
		for _, a := range accountsOf(v.Storage.State()) {
			if a.Name == name {
				out = &a
			}
		}
	})
	if out == nil {
		return api.Account{}, api.Errorf(api.CodeNotFound, "clusteradm account list", "account %q not found", name)
	}
	out.Warning = warning
	return *out, nil
}

// recommendedSecret is the recommended minimum length of a secret in bytes. Shorter secrets are
// accepted because tutorials use them.
const recommendedSecret = 12

func (ac *Accounts) accountCreate(ctx context.Context, _ api.Principal, q api.AccountCreate) (api.Account, error) {
	if n := len(q.Secret); n < 1 || n > 255 {
		return api.Account{}, api.Errorf(api.CodeUsage, "",
			"create account %s: the secret must be 1 to 255 bytes long (12 to 16 are recommended), but has %d bytes", q.Name, n)
	}
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	replace := false
	if q.Replace != nil {
		old, same, err := ac.toReplace(&q)
		if err != nil || same {
			return old, err
		}
		replace = old.Name != ""
	}
	key, err := ac.Keys.ClusterKey(ctx)
	if err != nil {
		return api.Account{}, err
	}
	sealed, err := key.Seal(q.Name, []byte(q.Secret), rand.Reader)
	if err != nil {
		return api.Account{}, err
	}
	res, err := ac.Apply(ctx,
		storage.AccountCreate{Request: q.RequestID, Name: q.Name, Sealed: sealed, Key: key.ID(), Replace: replace})
	if errors.Is(err, fsm.ErrExists) {
		return api.Account{}, ac.compareAccount(ctx, &q, httpapi.Error(err))
	}
	if err != nil {
		return api.Account{}, err
	}
	unconfirmed, warning := ac.Settle(ctx, res.Index), ""
	if !replace { // a new account takes no access away
		unconfirmed = ""
	}
	if len(q.Secret) < recommendedSecret {
		warning = fmt.Sprintf("the secret of account %s has only %d bytes; 12 to 16 are recommended, "+
			"because a short secret can be guessed from one captured login (RFC 7143 9.2.1)", q.Name, len(q.Secret))
	}
	return ac.findAccount(q.Name, advice.JoinWarnings(warning, unconfirmed))
}

// compareAccount adds to exists whether the account has the requested secret, if that can be determined.
func (ac *Accounts) compareAccount(ctx context.Context, q *api.AccountCreate, exists *api.Error) error {
	a := ac.Storage().Accounts[q.Name]
	if a == nil {
		return exists
	}
	key, err := ac.Keys.SealingKey(ctx, a.Key)
	if err != nil {
		return exists
	}
	secret, err := key.Open(a.Name, a.Sealed)
	if err != nil {
		return exists
	}
	var d existing.Differences
	d.Compare("secret", secret, []byte(q.Secret))
	return d.Explain(exists)
}

// toReplace returns the account that a request would change, or nil if there is none, and reports
// whether it already has the requested secret. It returns an error if the account is bound to a
// target, or to discovery, that the request does not name, because the hosts that log in there must
// not lose their secret.
func (ac *Accounts) toReplace(q *api.AccountCreate) (old api.Account, same bool, err error) {
	var a storage.Account
	var shown api.Account
	ac.Cluster().Read(func(v machines.View) {
		s := v.Storage.State()
		if x := s.Accounts[q.Name]; x != nil {
			a = x.Clone()
		}
		for _, x := range accountsOf(s) {
			if x.Name == q.Name {
				shown = x
			}
		}
	})
	if a.Name == "" {
		return api.Account{}, false, nil
	}
	id := ac.ID.Get()
	if b, err := id.Sealing(a.Key).Open(a.Name, a.Sealed); err == nil && string(b) == q.Secret {
		return shown, true, nil
	}
	for _, b := range shown.Bindings {
		if !slices.ContainsFunc(*q.Replace, func(p string) bool { return strings.EqualFold(p, b.Target) }) {
			return api.Account{}, false, api.Errorf(api.CodeConflict, "clusteradm account list",
				"account %s already exists with a different secret, which hosts use to log in to %s: "+
					"use a different name for one of the two accounts", q.Name, b.Target)
		}
	}
	return shown, false, nil
}

func (ac *Accounts) accountDelete(ctx context.Context, _ api.Principal, req api.AccountDelete) (api.Done, error) {
	var discovery string
	res, warning, err := ac.Logins.commit(ctx, func(s *storage.State) (_ fsm.Command, changes []loginChange, _ error) {
		for _, iqn := range slices.Sorted(maps.Keys(s.Targets)) {
			if t := s.Targets[iqn]; slices.Contains(t.Auth.Incoming, req.Name) {
				changes = append(changes, unbinding(t, req.Name))
			}
		}
		discovery = discoveryWarning(s, req.Name)
		return storage.AccountDelete{Name: req.Name, Force: req.Force}, changes, nil
	})
	done, err := httpapi.Done(res, err, "account "+req.Name+" was deleted")
	done.Warning = advice.JoinWarnings(warning, discovery)
	return done, err
}

// unbinding returns the effect of taking an incoming account from a target. Taking the last one is the
// way to turn CHAP off, so it may admit further initiators.
func unbinding(t *storage.Target, account string) loginChange {
	before := admission.Of(t)
	after := before.WithoutAccount(account)
	return loginChange{iqn: t.IQN, before: before, reduced: after, after: after, widen: true}
}

// discoveryWarning returns a warning if account is the last incoming account of discovery.
func discoveryWarning(s *storage.State, account string) string {
	if !slices.Equal(s.Discovery.Incoming, []string{account}) {
		return ""
	}
	return "discovery no longer requires CHAP, so any initiator can list the targets whose ACL allows it"
}

func (ac *Accounts) accountBind(ctx context.Context, _ api.Principal, q api.AccountBind) (api.Account, error) {
	iqn := ""
	if q.Target == "" {
		return api.Account{}, api.Errorf(api.CodeUsage, "", "bind account %s: specify a target, or \"discovery\"", q.Account)
	}
	var err error
	if q.Target != "discovery" {
		if iqn, err = ac.Catalog.TargetIQN(q.Target); err != nil {
			return api.Account{}, err
		}
	}
	var c fsm.Command = storage.AccountBind{Target: iqn, Name: q.Account, Outgoing: q.Outgoing}
	if q.Remove {
		c = storage.AccountUnbind{Target: iqn, Name: q.Account, Outgoing: q.Outgoing}
	}
	var discovery string
	_, warning, err := ac.Logins.commit(ctx, func(s *storage.State) (fsm.Command, []loginChange, error) {
		if iqn == "" && q.Remove && !q.Outgoing {
			discovery = discoveryWarning(s, q.Account)
		}
		t := s.Targets[iqn]
		switch {
		case t == nil || q.Outgoing || isDisk(t) || s.Accounts[q.Account] == nil:
			return c, nil, nil
		case q.Remove:
			return c, []loginChange{unbinding(t, q.Account)}, nil
		}
		before := admission.Of(t)
		return c, []loginChange{{iqn: iqn, before: before, reduced: before, after: before.WithAccount(q.Account), force: q.Force,
			instead: "log those hosts out, and give them the account's secret"}}, nil
	})
	if err != nil {
		return api.Account{}, err
	}
	return ac.findAccount(q.Account, advice.JoinWarnings(warning, discovery, ac.authWarning(iqn)))
}

// authWarning returns a warning about a problem with a target's accounts that no single command
// could have refused, or "".
func (ac *Accounts) authWarning(iqn string) string {
	var auth storage.Auth
	accounts := map[string]storage.Account{}
	ac.Cluster().Read(func(v machines.View) {
		s := v.Storage.State()
		auth = s.Discovery
		if iqn != "" {
			if t := s.Targets[iqn]; t != nil {
				auth = t.Auth
			}
		}
		for _, a := range s.ListAccounts() {
			accounts[a.Name] = a
		}
	})
	if auth.Outgoing == "" {
		return ""
	}
	id := ac.ID.Get()
	open := func(name string) string {
		a := accounts[name]
		b, err := id.Sealing(a.Key).Open(name, a.Sealed)
		if err != nil {
			return "" // this shows up elsewhere, because the target refuses logins
		}
		return string(b)
	}
	out := open(auth.Outgoing)
	for _, in := range auth.Incoming {
		if out != "" && open(in) == out {
			return fmt.Sprintf("accounts %s and %s have the same secret, which allows a reflection attack (RFC 7143 "+
				"9.2.1); mutual CHAP is refused until you change one of the secrets", in, auth.Outgoing)
		}
	}
	return ""
}
