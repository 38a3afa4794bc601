// A member's page links here without the token. A browser that has stored it is redirected.
const token = localStorage.getItem("token");
if (token && !location.search) location.replace(`/?token=${encodeURIComponent(token)}${location.hash}`);
