package webui

import (
	_ "embed" // for the templates
	"net/http"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
)

//go:embed auth/pages.html
var pagesText string

// page is the data of the templates in auth/pages.html.
type page struct {
	Site
	Kind, Title string
	// Next is the path to open after the login.
	Next string
	Name string
	// Token is the secret of a link, or the ticket of a login that needs only its one-time code.
	Token string
	// NeedsCode shows the field for a one-time code in the form of a link.
	NeedsCode bool
	// CheckSession makes the script look for a session whose cookie the browser has not sent.
	CheckSession  bool
	Error, Advice string
}

// render writes the page, with the message of err if that is not nil.
func (h *handler) render(w http.ResponseWriter, p page, err error) {
	p.Site = h.Site()
	w.Header().Set("Content-Type", contentTypes[".html"])
	if err != nil {
		e := api.AsError(err)
		p.Error, p.Advice = sentence(e.Message), e.Next
		p.NeedsCode = p.NeedsCode || e.Reason == api.ReasonCodeRequired
		w.WriteHeader(statusOf(e))
	}
	_ = h.pages.Execute(w, p) // fails only if the browser is gone
}

// localPath returns next if it is a path on this site, and "/" otherwise.
func localPath(next string) string {
	if !strings.HasPrefix(next, "/") || strings.HasPrefix(next, "//") || strings.HasPrefix(next, "/login") ||
		strings.ContainsFunc(next, func(r rune) bool { return r <= ' ' || r == '\\' || r == 0x7f }) {
		return "/"
	}
	return next
}

func newLoginPage(next string) page {
	return page{Kind: "login", Title: "Log in", Next: localPath(next)}
}

func newEnterPage() page { return page{Kind: "enter", Title: "Set your password"} }

func (h *handler) loginPage(w http.ResponseWriter, r *http.Request) {
	p := newLoginPage(r.URL.Query().Get("next"))
	// The cookie is SameSite=Strict, so a link from another site arrives without it.
	p.CheckSession = r.Header.Get("Sec-Fetch-Site") == "cross-site"
	h.render(w, p, nil)
}

func (h *handler) enterPage(w http.ResponseWriter, _ *http.Request) { h.render(w, newEnterPage(), nil) }

func (h *handler) continuePage(w http.ResponseWriter, _ *http.Request) {
	h.render(w, page{Kind: "continue", Title: "Opening the console"}, nil)
}

// readForm returns the exchange for a submitted form.
func (h *handler) readForm(w http.ResponseWriter, r *http.Request) (*exchange, error) {
	x := &exchange{handler: h, w: w, r: r}
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	if err := r.ParseForm(); err != nil {
		return x, api.Errorf(api.CodeUsage, "", "read the form: %v", err)
	}
	form := r.PostForm
	_, token, pasted := strings.Cut(form.Get("token"), "#") // without scripts, the user pastes the link
	if !pasted {
		token = form.Get("token")
	}
	x.input = input{Name: form.Get("name"), Password: form.Get("password"), Code: form.Get("code"),
		Token: strings.TrimSpace(token)}
	return x, nil
}

func (h *handler) loginForm(w http.ResponseWriter, r *http.Request) {
	x, err := h.readForm(w, r)
	prepare := (*exchange).login
	if x.Token != "" {
		prepare = h.steps.resume
	}
	var given webipc.Credentials
	if err == nil {
		_, err = x.run(webipc.Login, func(x *exchange) (_ webipc.Credentials, err error) {
			given, err = prepare(x)
			return given, err
		})
	}
	p := newLoginPage(r.PostForm.Get("next"))
	p.Name = x.Name
	switch {
	case err == nil:
		h.steps.end(x.Name)
		http.Redirect(w, r, p.Next, http.StatusSeeOther)
		return
	case x.Token != "" && given.Key != nil: // the user may try another code
		p.Token = x.Token
	case api.AsError(err).Reason == api.ReasonCodeRequired:
		p.Token, err = h.steps.begin(given), nil
	}
	h.render(w, p, err)
}

func (h *handler) enterForm(w http.ResponseWriter, r *http.Request) {
	x, err := h.readForm(w, r)
	if err == nil && x.Password != r.PostForm.Get("repeat") {
		err = api.Errorf(api.CodeUsage, "", "the two passwords are not the same")
	}
	if err == nil {
		_, err = x.run(webipc.Enter, (*exchange).enter)
	}
	if err != nil {
		p := newEnterPage()
		p.Name, p.Token, p.NeedsCode = x.Name, x.Token, x.Code != ""
		h.render(w, p, err)
		return
	}
	http.Redirect(w, r, "/", http.StatusSeeOther)
}
