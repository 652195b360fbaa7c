COMMENT =	distributed file system daemon

V =		0.4.0
DISTNAME =	dfsd-${V}

CATEGORIES =	sysutils

# ISC
PERMIT_PACKAGE =	Yes

# Nothing is published yet: "make -C etc dist" makes the distfile, which goes
# to ${DISTDIR}, and "make makesum" then makes distinfo.
SITES =

# What it has been checked for; others may do.
ONLY_FOR_ARCHS =	aarch64 amd64

WANTLIB +=	${MODCARGO_WANTLIB} m

# No USE_NOBTCFI: the compilers of Rust and C both mark where indirect calls end.
MODULES =	devel/cargo
CONFIGURE_STYLE =	cargo
.include "crates.inc"

# A thread that panics must end its process, in a package as well: half a
# daemon is worse than none.
MODCARGO_ENV +=	CARGO_PROFILE_RELEASE_PANIC=abort \
		DFSD_LIBEXECDIR=${TRUEPREFIX}/libexec/dfsd

# All of it comes from the distribution, rc.d script and login class too.
do-install:
	cd ${WRKSRC}/etc && ${SETENV} ${MAKE_ENV} ${MAKE_PROGRAM} install \
		SYSTEM=OpenBSD \
		BIN=${MODCARGO_TARGET_DIR}/release \
		STRIP=${INSTALL_STRIP} \
		DESTDIR=${WRKINST} \
		PREFIX=${TRUEPREFIX} \
		RCDIR=${RCDIR} \
		LOGINDIR=${TRUEPREFIX}/share/examples/login.conf.d

.include <bsd.port.mk>
