// Package bridgenf makes a Linux bridge pass its IP packets through the hooks of netfilter, with the kernel module
// br_netfilter. Without that, conntrack and the rules of the inet family never see bridged packets.
package bridgenf
