package webui

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"unicode/utf8"

	"golang.org/x/crypto/argon2"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
)

// The limits of what a browser sends to log in.
const (
	minPassword = 12      // characters
	maxPassword = 1024    // bytes
	maxToken    = 256     // bytes, also of a name, a code and a secret
	maxForm     = 8 << 10 // bytes
)

// input has the fields of the login forms and of the requests under /v1/web/ that the worker handles.
type input struct {
	Name        string `json:"name"`
	Password    string `json:"password"`
	NewPassword string `json:"new_password"`
	Code        string `json:"code"`
	Secret      string `json:"secret"`
	Token       string `json:"token"`
}

// normalize checks the lengths of the fields, and corrects what the keyboard of a phone adds to a
// name.
func (in *input) normalize() error {
	if max(len(in.Name), len(in.Code), len(in.Secret), len(in.Token)) > maxToken ||
		max(len(in.Password), len(in.NewPassword)) > maxPassword {
		return api.Errorf(api.CodeUsage, "", "a field is too long: the limit is %d bytes for a password, and %d for the others",
			maxPassword, maxToken).WithReason(api.ReasonTooLarge)
	}
	in.Name = strings.ToLower(strings.TrimSpace(in.Name))
	return nil
}

// exchange is one request of a browser that the worker handles itself.
type exchange struct {
	*handler
	w http.ResponseWriter
	r *http.Request
	input
}

// A preparer returns the body of the request to the control process.
type preparer func(*exchange) (webipc.Credentials, error)

// calls returns the requests under /v1/web/ that exist only in the worker, by name.
func calls() map[string]preparer {
	asGiven := func(x *exchange) (webipc.Credentials, error) {
		return webipc.Credentials{Code: x.Code, Secret: x.Secret, Token: x.Token}, nil
	}
	return map[string]preparer{
		webipc.Login: (*exchange).login, webipc.Enter: (*exchange).enter, webipc.Unlock: (*exchange).unlock,
		webipc.SetPassword: (*exchange).setPassword,
		webipc.Link:        asGiven, webipc.Continue: asGiven, webipc.Logout: asGiven, webipc.Touch: asGiven,
		webipc.TOTPBegin: asGiven, webipc.TOTPEnable: asGiven, webipc.TOTPDisable: asGiven,
	}
}

func (h *handler) serveCall(name string, prepare preparer) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{handler: h, w: w, r: r}
		d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxForm))
		d.DisallowUnknownFields()
		if err := d.Decode(&x.input); err != nil && !errors.Is(err, io.EOF) {
			writeError(w, api.Errorf(api.CodeUsage, "", "read the request: %v", err))
			return
		}
		if name == webipc.Logout {
			setToken(w, "") // even if the cluster cannot be told
		}
		out, err := x.run(name, prepare)
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(out) // fails only if the browser is gone
	})
}

// run makes the request name, and returns the response of the control process.
func (x *exchange) run(name string, prepare preparer) ([]byte, error) {
	if err := cmp.Or(x.normalize(), x.limits.admit(x.r.Context(), addressOf(x.r))); err != nil {
		return nil, err
	}
	body, err := prepare(x)
	if err != nil {
		return nil, err
	}
	return x.post(name, body)
}

// post sends one of the worker's own requests, and sets the cookie if the response has a new one.
func (x *exchange) post(name string, in webipc.Credentials) ([]byte, error) {
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(x.r.Context(), http.MethodPost, "http://"+controlHost+webipc.Prefix+name,
		bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	identify(req.Header, x.r)
	resp, err := x.control.RoundTrip(req)
	if err != nil {
		return nil, errUnreachable()
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(resp.Body); err != nil {
		return nil, errUnreachable()
	}
	if resp.StatusCode != http.StatusOK {
		var failure api.ErrorBody
		if json.Unmarshal(body, &failure) != nil || failure.Error == nil {
			return nil, fmt.Errorf("unexpected response from the control process: %s", resp.Status)
		}
		return nil, failure.Error
	}
	if token := resp.Header.Get(webipc.HeaderSession); token != "" {
		setToken(x.w, token)
	}
	return body, nil
}

// derive returns the key of a password. The parameters are those of webipc.Scheme.
func (x *exchange) derive(password string, salt []byte) (key []byte, err error) {
	err = x.limits.exclusively(x.r.Context(), addressOf(x.r), func() {
		key = argon2.IDKey([]byte(password), salt, 2, 19456, 1, webipc.KeySize)
	})
	return key, err
}

// presentKey returns the key of the given password for a user, or for the session's user if user
// is empty.
func (x *exchange) presentKey(user string) ([]byte, error) {
	body, err := x.post(webipc.Salt, webipc.Credentials{Name: user})
	if err != nil {
		return nil, err
	}
	var stored webipc.Password
	if err := json.Unmarshal(body, &stored); err != nil {
		return nil, fmt.Errorf("decode the salt of the password: %w", err)
	}
	if stored.Scheme != webipc.Scheme {
		return nil, api.Errorf(api.CodeRefused, "log in at a node that runs the newest version",
			"this version of clusterd does not know the scheme %q of the password", stored.Scheme)
	}
	return x.derive(x.Password, stored.Salt)
}

// newKey validates a new password and returns its key.
func (x *exchange) newKey(password string) (_ *webipc.Password, err error) {
	if utf8.RuneCountInString(password) < minPassword {
		return nil, api.Errorf(api.CodeUsage, "", "the new password must have at least %d characters", minPassword)
	}
	p := &webipc.Password{Scheme: webipc.Scheme, Salt: make([]byte, webipc.SaltSize)}
	_, _ = rand.Read(p.Salt) // never fails
	p.Key, err = x.derive(password, p.Salt)
	return p, err
}

func (x *exchange) login() (c webipc.Credentials, err error) {
	if x.Name == "" || x.Password == "" {
		return c, api.Errorf(api.CodeUsage, "", "enter your user name and your password")
	}
	c.Name, c.Code = x.Name, x.Code
	c.Key, err = x.presentKey(x.Name)
	return c, err
}

func (x *exchange) enter() (c webipc.Credentials, err error) {
	c.Token, c.Name, c.Code = x.Token, x.Name, x.Code
	if _, err := x.post(webipc.Link, webipc.Credentials{Token: x.Token}); err != nil { // hash only for a valid link
		return c, err
	}
	c.New, err = x.newKey(x.Password)
	return c, err
}

func (x *exchange) unlock() (c webipc.Credentials, err error) {
	c.Key, err = x.presentKey("")
	return c, err
}

func (x *exchange) setPassword() (c webipc.Credentials, err error) {
	if c.Key, err = x.presentKey(""); err == nil {
		c.New, err = x.newKey(x.NewPassword)
	}
	return c, err
}
