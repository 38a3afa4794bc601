// A member's page links here without the token. A browser that has had it goes on by itself.
const token = localStorage.getItem("token");
if (token && !location.search) location.replace(`/?token=${encodeURIComponent(token)}${location.hash}`);
