package notify

import (
	"cmp"
	"context"
	"errors"
	"net"
	"reflect"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// edit changes some settings of a receiver, which keeps its queue and the problems that it knows.
func (n *notifier) edit(ctx context.Context, _ api.Principal, req api.Named[api.ReceiverEdit]) (api.Receiver, error) {
	n.configuring.Lock()
	defer n.configuring.Unlock()
	old, err := n.named(req.Name)
	if err != nil {
		return api.Receiver{}, err
	}
	oldSecrets, err := n.openSecrets(ctx, &old)
	if err != nil {
		return api.Receiver{}, err
	}
	r, s, err := edited(&old, oldSecrets, req.Body)
	if err != nil {
		return api.Receiver{}, api.Errorf(api.CodeUsage, "clusteradm notify edit --help", "edit receiver %s: %v", old.Name, err)
	}
	changed := s != oldSecrets || !reflect.DeepEqual(r, old)
	if changed {
		if err := n.store(ctx, &r, s); err != nil {
			return api.Receiver{}, err
		}
		n.retryNow(&r)
		n.Event("receiver.added", "receiver "+r.Name+" was edited", map[string]any{"receiver": r.Name, "type": r.Type})
	}
	doc := n.describe(&r)
	doc.Changed, doc.Warning = &changed, formatWarning(&r, s)
	return doc, nil
}

// edited validates an edit, and returns the resulting receiver. A stored secret is never kept for another
// destination, because the editor could otherwise have it sent to a server of their own.
func edited(old *receiver, stored secrets, e api.ReceiverEdit) (r receiver, s secrets, err error) {
	q := api.ReceiverAdd{Name: old.Name, Type: old.Type,
		MinSeverity: *cmp.Or(e.MinSeverity, &old.MinSeverity), Delay: *cmp.Or(e.Delay, &old.Delay),
		CA: *cmp.Or(e.CA, &old.CA), Format: *cmp.Or(e.Format, &old.Format),
		URL: *cmp.Or(e.URL, &stored.URL), Token: *cmp.Or(e.Token, &stored.Token), Password: *cmp.Or(e.Password, &stored.Password)}
	was := cmp.Or(old.Mail, &api.MailSettings{})
	if old.Mail != nil || cmp.Or(e.Address, e.TLS, e.From, e.User) != nil || e.To != nil {
		q.Mail = &api.MailSettings{Address: *cmp.Or(e.Address, &was.Address), TLS: *cmp.Or(e.TLS, &was.TLS),
			From: *cmp.Or(e.From, &was.From), To: *cmp.Or(e.To, &was.To), User: *cmp.Or(e.User, &was.User)}
		if e.TLS == nil {
			q.Mail.TLS = tlsModeAt(q.Mail.Address, was)
		}
		if q.Mail.User == "" && e.Password == nil {
			q.Password = ""
		}
	}
	r, s, err = newReceiver(&q)
	switch {
	case err != nil:
	case e.Token == nil && s.Token != "" && s.URL != stored.URL:
		err = errors.New("the stored token is not sent to another URL: give the token again, or remove it")
	case e.Password == nil && s.Password != "" && (!strings.EqualFold(r.Mail.Address, was.Address) || r.Mail.User != was.User):
		err = errors.New("the stored password is not used for another server or user: give the password again")
	}
	r.ID, r.version, r.sealed = old.ID, old.version, old.sealed
	return r, s, err
}

// tlsModeAt returns the TLS mode of a receiver whose server is now at address. An encrypted connection that
// moves to another standard port gets the mode of that port, because the other mode cannot work there.
func tlsModeAt(address string, was *api.MailSettings) string {
	_, oldPort, _ := net.SplitHostPort(was.Address)
	_, port, _ := net.SplitHostPort(address) // without a port, the mode selects one
	if port == oldPort || was.TLS == api.MailNoTLS {
		return was.TLS
	}
	return cmp.Or(map[string]string{"25": api.MailStartTLS, "465": api.MailTLS, "587": api.MailStartTLS}[port], was.TLS)
}
