package cli

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/format/input"
)

// addAccessFlags defines the flags for access rules. Before the flags are read, r holds the container's labels.
func addAccessFlags(flags *userinput.FlagSet, r *api.AttachRequest) {
	define := func(list *string, name, usage string) {
		values := flags.StringArray(name, nil, usage)
		flags.OnRead(func() error {
			if !flags.Changed(name) {
				return nil
			}
			if *list != "" { // the daemon would restore the label's list
				return fmt.Errorf("--%s: the container has the label overweave.%[1]s; change the label instead", name)
			}
			// A blank value is an error, so that an unset shell variable does not leave the container open.
			parsed, err := allow.Parse(strings.Join(*values, ","))
			if err != nil {
				return fmt.Errorf("--%s: %w", name, err)
			}
			*list = parsed.String()

			// A mistake in the container's other list keeps the daemon from checking this list.
			switch {
			case !r.StoredLists:
				return nil
			case list == &r.AllowFrom:
				return allow.CheckNewLists(parsed, nil, nil, nil)
			}
			return allow.CheckNewLists(nil, parsed, nil, nil)
		})
	}
	define(&r.AllowFrom, "allow-from", "accept only the connections that match these rules, such as web:5432,10.0.0.0/8 or @host:80; none denies all, and any lifts the list")
	define(&r.AllowTo, "allow-to", "open only the connections that match these rules, such as db:5432,*.example.com:443 or @internet; none denies all, any lifts the list, and @refuse makes denied connections fail at once")
}

// addGuardFlags defines the flags that exempt a workload from the guards of its port.
func addGuardFlags(flags *userinput.FlagSet, r *api.AttachRequest) {
	flags.BoolVar(&r.Router, "router", false, "let the container send from any address, and send IPv6 router advertisements; --router=false takes that back")

	values := flags.StringArray("allow-address", nil, "further addresses or subnets from which the container may send, such as a floating address; none empties the list")
	flags.OnRead(func() (err error) {
		r.NoRouter = flags.Changed("router") && !r.Router
		r.AllowAddresses, err = input.AllowedAddresses(strings.Join(*values, " "))
		if err != nil {
			return fmt.Errorf("--allow-address: %w", err)
		}
		return nil
	})
}
