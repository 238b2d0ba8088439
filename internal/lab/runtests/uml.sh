# Usage: sh uml.sh SOURCE TOOLS RESULT
#
# Builds RESULT/linux with the options in RESULT/config. SOURCE and TOOLS hold unpacked Debian packages.
set -eu
source=$1 tools=$2 result=$3

export PATH="$tools/bin:$PATH" M4="$tools/bin/m4" BISON_PKGDATADIR="$tools/root/usr/share/bison"
export ARCH=um KCONFIG_ALLCONFIG="$result/config"
# Nobody reads the warnings, and looking for them takes time.
export KCFLAGS='-w -ftrack-macro-expansion=0 -pipe'
unset MAKEFLAGS MAKELEVEL # of our own Makefile

cd "$source/usr/src"
tar -xf linux-source-*.tar.xz
cd linux-source-*/
make -s allnoconfig
make -s -j"$(nproc)" vmlinux
mv vmlinux "$result/linux"
