package storage

import (
	"crypto/rand"
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// authenticator builds the CHAP settings of the targets.
type authenticator struct {
	*process

	loggedAuthProblems map[string]string // account problems already logged, by target
}

// auth decrypts the secrets of the accounts bound to where. It logs and omits an outgoing account
// that a target cannot use: one that shares its secret with an incoming account (RFC 7143 9.2.1),
// or one without any incoming account. An error means that an incoming secret is unavailable.
func (au *authenticator) auth(want *desired, where string, a fsmstorage.Auth) (target.Auth, error) {
	var out target.Auth
	open := func(name string) (target.Account, error) {
		acc := want.storage.Accounts[name]
		if acc == nil {
			return target.Account{}, fmt.Errorf("account %s of %s not found", name, where)
		}
		s, err := want.key.Open(name, acc.Sealed)
		if err != nil {
			return target.Account{}, fmt.Errorf("account %s of %s: %w", name, where, err)
		}
		return target.Account{Name: name, Secret: s}, nil
	}
	for _, name := range a.Incoming {
		acc, err := open(name)
		if err != nil {
			au.logAuthProblem(want, where, err)
			return target.Auth{}, err
		}
		out.Accounts = append(out.Accounts, acc)
	}
	if a.Outgoing == "" {
		return out, nil
	}
	acc, err := open(a.Outgoing)
	if err == nil && len(out.Accounts) == 0 {
		err = fmt.Errorf("outgoing account %s of %s is not used: mutual CHAP also requires an incoming account", acc.Name, where)
	}
	for _, in := range out.Accounts {
		if err == nil && string(in.Secret) == string(acc.Secret) {
			err = fmt.Errorf("accounts %s and %s of %s have the same secret, so mutual CHAP is refused", in.Name, acc.Name, where)
		}
	}
	if err != nil {
		au.logAuthProblem(want, where, err)
		return out, nil
	}
	out.Out = acc
	return out, nil
}

// nodeSecrets returns the secrets with which the cluster's nodes log in, by initiator name. If a node's
// secret cannot be decrypted, own substitutes a random one, so that a name that requires a secret
// is never accepted without one.
func (au *authenticator) nodeSecrets(want *desired) map[string]target.Account {
	out := map[string]target.Account{}
	for name, r := range want.members.Members {
		if r.Secret == nil || r.InitiatorName == "" {
			continue
		}
		acc := target.Account{Name: r.InitiatorName}
		s, err := want.key.Open(members.SecretOwner(name, r.Secret.Incarnation), r.Secret.Sealed)
		acc.Secret = s
		if err != nil {
			acc.Secret = nobody.Accounts[0].Secret
			au.logAuthProblem(want, "node "+name, fmt.Errorf("decrypt the CHAP secret of node %s: %w", name, err))
		}
		out[r.InitiatorName] = acc
	}
	return out
}

// nobody rejects every login. Its secret is generated at startup and never disclosed.
var nobody = target.Auth{Accounts: []target.Account{{Name: "nobody", Secret: random()}}}

func random() target.Secret {
	b := make([]byte, 16)
	if _, err := rand.Read(b); err != nil {
		panic("read random bytes: " + err.Error()) // crypto/rand never fails on Linux; without it nothing here is safe
	}
	return b
}

// logAuthProblem logs an authentication problem once per cluster state and location.
func (au *authenticator) logAuthProblem(want *desired, where string, err error) {
	key := fmt.Sprintf("%d %s", want.stamp.Index, where)
	if au.loggedAuthProblems == nil {
		au.loggedAuthProblems = map[string]string{}
	}
	if au.loggedAuthProblems[where] != key {
		au.loggedAuthProblems[where] = key
		au.log.Warn("cannot apply the CHAP configuration", zap.Error(err))
	}
}
