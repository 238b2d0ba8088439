package api

import (
	"net/http"
	"strconv"
	"strings"
)

// This file recognizes the errors of daemons that send no codes: release 0.7 and earlier, and Weave
// Net. Their texts can no longer change. No other code may search the text of a response.

// releasedCode returns the code for a response without a code, or "" if the text is not known.
func releasedCode(e *Error) Code {
	says := func(status int, text string) bool {
		return e.Status == status && strings.Contains(e.Text, text)
	}

	switch {
	case releasedField(e) != "":
		return CodeUnknownField
	case e.Status == http.StatusNotFound && e.Text == "404 page not found":
		return CodeUnknownRequest
	case says(http.StatusNotFound, "not attached"):
		return CodeNotAttached
	case says(http.StatusConflict, "belongs to another network"):
		return CodeOtherNetwork
	case says(http.StatusBadRequest, "Delete: no addresses for "):
		return CodeNoAddresses
	case says(http.StatusBadRequest, "no such network namespace"):
		return CodeNoNetNS
	}
	return ""
}

// releasedField returns the JSON key that the daemon does not know, or "" for any other error.
func releasedField(e *Error) string {
	quoted, found := strings.CutPrefix(e.Text, "invalid request: json: unknown field ")
	if !found {
		return ""
	}

	field, _ := strconv.Unquote(quoted) // empty if the text has another form
	return field
}

// missingKeywords describes the keywords of access rules that the daemon has refused because it is
// too old. It returns "" for any other error.
func missingKeywords(r AttachRequest, e *Error) string {
	says := func(text string) bool { return strings.Contains(e.Text, text) }

	if says(`invalid rule "@host`) && says("unknown keyword (valid: @internet") {
		return "@host in access rules"
	}

	// Release 0.6 takes all keywords for names.
	invalidName := says(`invalid rule "@`) && says("invalid character '@'")
	nameAfterNone := says(`"none" must be the whole list`) && r.AllowTo == "none,@refuse"
	if invalidName || nameAfterNone {
		return "@internet and @refuse in access rules"
	}
	return ""
}
