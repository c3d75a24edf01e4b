package join

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (jo *Joins) getTokens(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Token], error) {
	p := jo.View(ctx)
	out := []api.Token{}
	for _, t := range p.Members.ListTokens() {
		out = append(out, api.Token{ID: t.ID, Expires: t.Expires, Uses: t.Uses, Roles: api.WordsOf(t.Roles.Names()...)})
	}
	return api.List[api.Token]{APIVersion: api.Version, Kind: "TokenList", Stale: p.Stale, Index: p.Index, Items: out}, nil
}

func (jo *Joins) tokenCreate(ctx context.Context, _ api.Principal, q api.TokenCreate) (api.Token, error) {
	return jo.createToken(ctx, q)
}

func (jo *Joins) createToken(ctx context.Context, q api.TokenCreate) (api.Token, error) {
	if q.TTL == 0 {
		q.TTL = time.Hour
	}
	if q.Uses == 0 {
		q.Uses = 1
	}
	if q.TTL < time.Second || q.TTL > 30*24*time.Hour {
		return api.Token{}, api.Errorf(api.CodeUsage, "", "invalid token lifetime %v: must be between 1s and 720h", q.TTL)
	}
	if err := jo.Keys.Busy(); err != nil {
		return api.Token{}, err
	}
	t, err := pki.NewToken(pki.Hash(jo.Keys.Files.CAs()[0]), rand.Reader)
	if err != nil {
		return api.Token{}, err
	}
	roles := members.Roles{Storage: true, Host: true, Voter: true, Witness: true}
	if q.Roles != "" {
		if roles, err = members.RolesOf(q.Roles.List()); err != nil {
			return api.Token{}, api.Errorf(api.CodeUsage, "", "%v", err)
		}
	}
	now := jo.Clock.Wall()
	c := members.TokenCreate{Now: now, ID: t.ID, SHA256: members.StoredProof(jo.Format(), t.SecretSHA256()),
		Expires: now.Add(q.TTL), Uses: q.Uses, Roles: roles}
	if _, err := jo.Apply(ctx, c); err != nil {
		return api.Token{}, err
	}
	addr := jo.member.Advertised().API
	return api.Token{ID: t.ID, Secret: t.Text(), Expires: c.Expires, Uses: q.Uses, Roles: api.WordsOf(roles.Names()...),
		Join: advice.Run("join %s@%s", t.Text(), addr)}, nil
}

func (jo *Joins) tokenRevoke(ctx context.Context, _ api.Principal, req api.ByID) (api.Done, error) {
	res, err := jo.Apply(ctx, members.TokenRevoke{ID: req.ID})
	return httpapi.Done(res, err, "")
}
